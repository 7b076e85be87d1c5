"""Claims of papers, tested by experiments: see ``examples/papers``."""

from . import paper_files as paper_files, results_page as results_page
from .claims import Claim, Finding, Runs, best, final, reached, slope
from .experiment_scale import Size
from .figures import panels
from .paper import Paper, Results, curves
from .study_file import StudyFile

__all__ = [
    "Claim",
    "Finding",
    "Paper",
    "Results",
    "Runs",
    "Size",
    "StudyFile",
    "best",
    "curves",
    "final",
    "panels",
    "reached",
    "slope",
]
