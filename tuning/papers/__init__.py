"""Claims of papers, tested by experiments: see ``examples/papers``."""

from raysim._report.plot_options import View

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
    "View",
    "best",
    "curves",
    "final",
    "panels",
    "reached",
    "slope",
]
