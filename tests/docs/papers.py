"""The page has the words of the papers' files as they are now, and the commands can still write to it."""

import re

from tests.docs import DOCS, ROOT
from tuning.papers import paper_files, results_page


def section(name):
    return (DOCS / "papers.md").read_text(encoding="utf-8").split(f"\n### {name}\n")[1].split("\n##")[0]


def answers(name):
    """The answer to each claim of a paper, as written."""
    rows = re.findall(r"^\| (.*?) \|.*\| (supported|refuted|inconclusive) \|$", section(name), re.M)
    return {claim.replace("\\", ""): answer for claim, answer in rows}


def check(namespace, folder):
    (folder / "docs").symlink_to(DOCS)
    text = (DOCS / "papers.md").read_text(encoding="utf-8")
    for source in paper_files.FOLDER, paper_files.PUBLISHED:
        assert results_page.file_for(source) == results_page.MANUAL
        for name, file in paper_files.find_papers(folder=ROOT / source).items():
            paper, written = paper_files.read(file), section(name)
            assert f"| [{name}](#{name}) | {paper.summary}" in text
            for paragraph in paper.about.strip().split("\n\n"):
                assert paragraph.removeprefix("Result: ") in written
            assert re.findall(r"^\| (.*?) \|", written, re.M)[2:] == [claim.text for claim in paper.claims]
