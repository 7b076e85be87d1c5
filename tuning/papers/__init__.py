"""Claims of papers, tested by experiments: see ``examples/papers``."""

from . import paper_files as paper_files, results_page as results_page
from .claims import Claim, Finding, Runs, best, final, reached, slope
from .paper import Paper, Results, Size, curves

__all__ = [
    "Claim",
    "Finding",
    "Paper",
    "Results",
    "Runs",
    "Size",
    "best",
    "curves",
    "final",
    "reached",
    "slope",
]
