"""Keeps a job's progress in its folder, for the browser."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path

from raysim._experiment.storage import file_io
from raysim._report.job_progress_data import FILE, JobProgress
from raysim._report.job_progress_display import update_in_background

PAUSE = 2.0  # seconds between files, which also show that the job is alive
URL_PAUSE = 10.0


def is_progress_file(place: Path | str, name: str) -> bool:
    """Return whether a file is the progress of a job, and not a user's file."""
    with contextlib.suppress(ValueError):
        return name == FILE and bool(JobProgress.from_json(file_io.content(place, FILE) or b""))
    return False


def keep_progress_file_updated(
    place: Path | str, current: Callable[[], JobProgress]
) -> contextlib.AbstractContextManager[None]:
    """Rewrite the file within the context, unless it is a user's, or a later job has taken the folder over."""
    has_written = False

    def write() -> None:
        nonlocal has_written
        progress = current()
        folder = file_io.folder(place)
        if text := folder.read(FILE):
            stored = JobProgress.from_json(text)  # raises for a user's file
            if has_written and stored.started > progress.started:
                return
        if progress.state != "running" and folder.names().keys() <= {FILE}:
            folder.remove(FILE)  # a job that stored nothing leaves the folder free for any other
            return
        if isinstance(place, Path) and not has_written:
            place.mkdir(parents=True, exist_ok=True)
        folder.write(FILE, progress.to_json())
        has_written = True

    return update_in_background(write, URL_PAUSE if file_io.is_url(place) else PAUSE)
