"""The page of results has the words of the papers' files as they are now, and the command can write to it."""

import re

from tests.system.docs import ROOT, more_papers
from tuning.papers import read_paper_files, results_page


def require_words(paper, written):
    for paragraph in paper.about.strip().split("\n\n")[1:]:
        assert paragraph.removeprefix("Result: ") in written
    assert f"**{'Claim: ' * bool(paper.studies)}{paper.about.splitlines()[0]}**" in written
    assert re.findall(r"^\| (.*?) \|", written, re.M)[2:] == [claim.text for claim in paper.claims]


def check(namespace, folder):
    check_main_papers()
    check_smaller_papers()


def check_smaller_papers():
    for source in read_paper_files.FOLDER, read_paper_files.PUBLISHED:
        assert results_page.results_page_path(source) == results_page.PAGE
        for name, file in read_paper_files.find_papers(folder=ROOT / source).items():
            if not (paper := read_paper_files.read(file)).studies:
                assert f"| [{name}](#{name}) | {paper.summary}" in more_papers.text()
                require_words(paper, more_papers.section(name))


def check_main_papers():
    text = more_papers.text()
    for file in read_paper_files.find_papers(folder=ROOT / read_paper_files.FOLDER).values():
        paper, file = read_paper_files.read(file), file.relative_to(ROOT)
        assert results_page.has_paper_section(file) == bool(paper.studies)
        if paper.studies:
            require_words(
                paper, text.split(f"results of {file.as_posix()} -->")[1].split(results_page.END)[0]
            )
