"""Read the results of the smaller papers from examples/papers/README.md."""

import re

from tests.system.docs import ROOT
from tuning.papers import results_page


def text():
    return (ROOT / results_page.PAGE).read_text(encoding="utf-8")


def section(name):
    return text().split(f"\n### {name}\n")[1].split("\n##")[0]


def answers(name):
    """The answer to each claim of a paper, as written."""
    rows = re.findall(r"^\| (.*?) \|.*\| (supported|refuted|inconclusive) \|$", section(name), re.M)
    return {claim.replace("\\", ""): answer for claim, answer in rows}
