"""Passes the events of the current job to its listeners. Outside a job, events are dropped."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path

from raysim._coordinator.listeners.warning_once import deduplicate_warnings
from raysim._core.warning_categories import WarningRecord
from raysim._jobs.progress_file import keep_progress_file_updated
from raysim._report import broken_pipe, job_progress_display
from raysim._report.events import Event, Waiting, Warned
from raysim._report.job_events import JobListener, Notice, Started
from raysim._report.job_progress_data import JobProgress, Kind
from raysim._report.job_tracker import JobProgressTracker
from raysim._report.notebook_output import in_notebook
from raysim._report.progress import is_interactive_output

Tell = Callable[[str], object]


@dataclass
class _JobReporting:
    """The reporting state of the current job: its progress, its listeners and its open displays."""

    tracker: JobProgressTracker
    listeners: list[JobListener]
    views: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)
    seen: set[str] = field(default_factory=set)  # the texts of the notices and warnings reported so far


_JOB: ContextVar[_JobReporting | None] = ContextVar("job", default=None)
_LISTENERS: ContextVar[tuple[JobListener, ...]] = ContextVar("job_listeners", default=())


@contextlib.contextmanager
def job_reporting_context(
    kind: Kind, name: str, progress: bool | None = False, tell: Tell | None = None
) -> Iterator[None]:
    """Track the code within the context as one job, and report each distinct notice and warning only once.

    Args:
        kind: the type of job, such as a study or a sweep.
        name: the name of the job.
        progress: True draws the progress in a terminal or notebook, and prints a line for events. None only draws the
            progress, and only if ``tell`` is not given. False does neither.
        tell: a callback that receives each line instead of it being printed.
    """
    job = _JobReporting(JobProgressTracker(kind, name), list(_LISTENERS.get()))
    if tell is not None:
        job.listeners.append(functools.partial(_emit_event_line, tell))
    with job.views, deduplicate_warnings(seen=job.seen):
        job.views.callback(_JOB.reset, _JOB.set(job))
        if progress or (progress is None and tell is None and is_interactive_output()):
            _add_progress_display(job, prints=bool(progress) and tell is None)
        try:
            yield
        except KeyboardInterrupt:
            job.tracker.end("stopped")
            raise
        except BaseException as error:
            job.tracker.end("failed", str(error) or type(error).__name__)
            raise
        job.tracker.end("finished")


def join_or_start_job_reporting(
    kind: Kind, name: str, progress: bool, tell: Tell | None
) -> contextlib.AbstractContextManager[None]:
    """Return ``job_reporting_context``, or a context that does nothing if a job is already being tracked."""
    return contextlib.nullcontext() if _JOB.get() else job_reporting_context(kind, name, progress, tell)


def _add_progress_display(job: _JobReporting, prints: bool) -> None:
    console = broken_pipe.console()
    if console.is_interactive:
        job.views.enter_context(job_progress_display.show_in_terminal(console, job.tracker.current))
    elif in_notebook():
        job.views.enter_context(job_progress_display.show_in_notebook(job.tracker.current))
    if prints:
        tell = functools.partial(job_progress_display.print_line, console)
        is_live = console.is_interactive or in_notebook()
        job.listeners.append(functools.partial(_emit_event_line, tell, with_runs=not is_live))


def _emit_event_line(tell: Tell, event: Event, progress: JobProgress, with_runs: bool = True) -> None:
    if line := job_progress_display.format_event_for_log(event, progress, with_runs):
        tell(line)


@contextlib.contextmanager
def listen_to_jobs(listener: JobListener) -> Iterator[None]:
    """Add a listener to the jobs that begin within the context."""
    token = _LISTENERS.set((*_LISTENERS.get(), listener))
    try:
        yield
    finally:
        _LISTENERS.reset(token)


def report(event: Event) -> None:
    """Add an event to the job's progress, and pass it to the listeners."""
    job = _JOB.get()
    if job is None:
        return
    if isinstance(event, Warned) or (isinstance(event, Notice) and not event.may_recur):
        if event.text in job.seen:
            return
        job.seen.add(event.text)
    job.tracker.add(event)
    for listener in job.listeners:
        listener(event, job.tracker.progress)


def report_start(folder: Path | str | None) -> None:
    """Report that planning has ended, and start writing the progress to ``folder``, which the job has validated."""
    report(Started())
    if folder is not None and (job := _JOB.get()):
        job.views.enter_context(keep_progress_file_updated(folder, job.tracker.current))


def notify(text: str, may_recur: bool = False) -> None:
    """Report a message to the user as a ``Notice``. A repeated text is dropped unless ``may_recur`` is set."""
    report(Notice(text, may_recur))


def report_wait(text: str) -> None:
    """Report that the job waits for the cluster."""
    report(Waiting(text))


def report_end_of_wait(text: str) -> None:
    """Report that the job has got its resources."""
    notify(text, may_recur=True)


def has_listeners() -> bool:
    """Return whether a job is being tracked and has a listener, so that its messages reach the user."""
    job = _JOB.get()
    return bool(job and job.listeners)


def report_warning(record: WarningRecord) -> None:
    """Report a warning, or issue it as a Python warning if nothing listens."""
    if not has_listeners():
        record.warn(stacklevel=2)
    elif record.passes_filters():
        report(Warned(*record))
