"""The page has the words of the papers' files as they are now, and the commands can still write to it."""

import re

from tests.docs import DOCS, ROOT
from tests.docs.papers import require_words
from tuning.papers import paper_files, results_page


def section(name):
    return (DOCS / "more_papers.md").read_text(encoding="utf-8").split(f"\n### {name}\n")[1].split("\n##")[0]


def answers(name):
    """The answer to each claim of a paper, as written."""
    rows = re.findall(r"^\| (.*?) \|.*\| (supported|refuted|inconclusive) \|$", section(name), re.M)
    return {claim.replace("\\", ""): answer for claim, answer in rows}


def check(namespace, folder):
    (folder / "docs").symlink_to(DOCS)
    text = (DOCS / "more_papers.md").read_text(encoding="utf-8")
    for source in paper_files.FOLDER, paper_files.PUBLISHED:
        assert results_page.file_for(source) == results_page.MORE
        for name, file in paper_files.find_papers(folder=ROOT / source).items():
            if not (paper := paper_files.read(file)).studies:
                assert f"| [{name}](#{name}) | {paper.summary}" in text
                require_words(paper, section(name))
