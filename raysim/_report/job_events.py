"""Events of a job of many runs, and their listeners. A job also reports ``Waiting`` and ``Warned``, as a run does."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar

from raysim._report.events import Event
from raysim._report.job_progress_data import JobProgress

JobListener = Callable[[Event, JobProgress], object]
"""Is called with each event, and the progress after it."""


@dataclass(frozen=True, eq=False)
class Notice(Event):
    """A message about the job. Listeners get each text only once, unless ``may_recur`` is set."""

    kind: ClassVar[str] = "notice"
    text: str
    may_recur: bool = False


@dataclass(frozen=True, eq=False)
class Planned(Event):
    """A method has ``runs`` runs ahead, of which ``stored`` are already on disk and only need to be read.

    Args:
        label: the method's name, with its condition.
        part: which of its runs are meant, such as "compared". The event replaces earlier ones about these.
        is_estimate: whether a search may still change the number of runs.
        method: the label without the condition.
    """

    kind: ClassVar[str] = "planned"
    label: str
    runs: int
    part: str = ""
    stored: int = 0
    is_estimate: bool = False
    method: str = ""


@dataclass(frozen=True, eq=False)
class Started(Event):
    """All methods are planned, and training begins."""

    kind: ClassVar[str] = "started"


@dataclass(frozen=True, eq=False)
class PhaseChanged(Event):
    """A method begins a phase, such as "tuning"; "" ends it."""

    kind: ClassVar[str] = "phase"
    label: str
    phase: str


@dataclass(frozen=True, eq=False)
class Advanced(Event):
    """Partial progress of a group of unfinished runs, in units of whole runs; 0 once the group has ended."""

    kind: ClassVar[str] = "advanced"
    group: str
    runs: float


@dataclass(frozen=True, eq=False)
class RunsEnded(Event):
    """Runs of a method have ended. ``text`` is a line about them, and ``part`` is as in ``Planned``."""

    kind: ClassVar[str] = "runs"
    label: str
    status: str = "finished"  # or "diverged", "stopped", "failed", or "reused" if they were read
    text: str = ""
    part: str = ""
    runs: int = 1


@dataclass(frozen=True, eq=False)
class Ranked(Event):
    """A method's result so far, with the fields of ``MethodProgress``. ``text`` is a line about it."""

    kind: ClassVar[str] = "ranked"
    label: str
    metric: str
    value: float
    best: str
    trials: int = 0
    settings: str = ""
    text: str = ""
