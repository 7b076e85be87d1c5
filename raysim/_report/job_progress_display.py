"""Shows a job's progress: as plain lines, or as a table with a bar in a terminal or a notebook."""

from __future__ import annotations

import contextlib
import contextvars
import threading
from collections.abc import Callable, Iterator
from html import escape
from typing import TYPE_CHECKING

from raysim._report.column_formatting import duration
from raysim._report.events import Event, Waiting, Warned
from raysim._report.formatted_table import WrittenTable
from raysim._report.job_events import Notice, Ranked, RunsEnded
from raysim._report.job_progress_data import DONE, WAITING, JobProgress
from raysim._report.math_labels import to_single_line
from raysim._report.notebook_output import UpdatableCellOutput
from raysim._report.output_above_progress import redirect_output_above_display

if TYPE_CHECKING:
    from rich.console import Console
    from rich.text import Text

_PAUSE = 0.5  # seconds between redraws
_PATIENCE = 5.0  # seconds that the end of a job waits for a last update
_BAR = 24  # characters
_NOTEBOOK_ROWS = 16


def format_event_for_log(event: Event, progress: JobProgress, with_runs: bool = True) -> str:
    """Return an event as a line for a log, or "". Below a live table, only failed runs need one."""
    if isinstance(event, Warned):
        return f"warning: {event.text}"
    if isinstance(event, (Notice, Waiting)) or (isinstance(event, RunsEnded) and event.status == "failed"):
        return event.text
    if not (with_runs and isinstance(event, (RunsEnded, Ranked)) and event.text):
        return ""
    reused = ", reused" * (isinstance(event, RunsEnded) and event.status == "reused")
    left = f", {duration(progress.seconds_left)} left" if progress.seconds_left else ""
    return f"{progress.ended - progress.failed}/{progress.total}  {event.text}{reused}{left}"


def print_line(console: Console, line: str) -> None:
    """Print text without markup or control characters. Terminals wrap it themselves, and logs need no wrapping."""
    console.print("\n".join(map(to_single_line, line.split("\n"))), markup=False, emoji=False, soft_wrap=True)


def render_job_progress(progress: JobProgress, width: int, height: int) -> Text:
    """Return the table and the bar for a terminal. Rich's own tables take too long to redraw beside a job."""
    from rich.cells import cell_len
    from rich.text import Text

    width -= 3  # an echoed ^C must not wrap a line
    rows = progress.table(max_rows=max(1, height - 4))
    widths = [max(map(cell_len, column)) for column in zip(*rows, strict=True)]
    # Labels and phases are cut to leave room for the result; the settings get what remains.
    while sum(widths[:5]) + 2 * len(widths) > width and max(widths[:2]) > width // 5:
        widths[widths[1] > widths[0]] -= 1
    lines = []
    for row in rows:
        cells = list(map(Text, row))
        for cell, room in zip(cells, widths, strict=True):
            cell.truncate(room, overflow="ellipsis", pad=True)
        lines.append(Text("  ").join(cells))
        if row is rows[0]:
            lines[-1].stylize("bold")
        elif row[1] in (WAITING, DONE):
            lines[-1].stylize("dim")
    filled = int(progress.share * _BAR)
    lines.append(
        Text.assemble(("━" * filled, "green"), ("─" * (_BAR - filled), "dim"), "  ", progress.summary())
    )
    for line in lines:
        line.rstrip()
        line.truncate(width, overflow="ellipsis")
    return Text("\n").join(lines)


@contextlib.contextmanager
def show_in_terminal(console: Console, current: Callable[[], JobProgress]) -> Iterator[None]:
    """Keep the progress below all other output, and remove it at the end."""
    from rich.live import Live

    def draw() -> Text:
        text = render_job_progress(current(), *console.size)
        if console.options.ascii_only:
            plain = text.plain.translate(str.maketrans("━─…", "#-~"))
            text.plain = plain.encode("ascii", "replace").decode()
        return text

    live = Live(
        console=console,
        get_renderable=draw,
        refresh_per_second=1 / _PAUSE,
        transient=True,
        redirect_stdout=False,
        redirect_stderr=False,
    )
    with redirect_output_above_display(console), live:
        yield


def show_in_notebook(current: Callable[[], JobProgress]) -> contextlib.AbstractContextManager[None]:
    """Keep the progress in one output of the cell. Only the bar remains of a job that has finished."""
    output = UpdatableCellOutput()

    def draw() -> None:
        progress = current()
        bar = f'<progress value="{progress.share:.3f}" style="width: 16em"></progress>'
        html = f"<div>{bar} {escape(progress.summary())}</div>"
        if progress.methods and progress.state != "finished":
            headings, *rows = progress.table(_NOTEBOOK_ROWS)
            html = (
                WrittenTable(to_single_line(progress.name), headings, tuple(rows), numbers=False).html()
                + html
            )
        output.show(html, progress.summary())

    draw()  # here, so that the output belongs to this cell
    return update_in_background(draw, 2 * _PAUSE)


@contextlib.contextmanager
def update_in_background(update: Callable[[], object], pause: float) -> Iterator[None]:
    """Call a function in a thread: at the start, after each pause, and at the end. Its errors never reach the job."""
    has_ended = threading.Event()

    def repeat() -> None:
        is_last = False
        while not is_last:
            is_last = has_ended.is_set()
            with contextlib.suppress(Exception):
                update()
            has_ended.wait(pause)

    thread = threading.Thread(target=contextvars.copy_context().run, args=(repeat,), daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join(_PATIENCE)
