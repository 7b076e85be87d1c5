"""Progress of a sweep: a table in a terminal or notebook, lines elsewhere, and the runs of its loggers."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from html import escape
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raysim.core.warning_categories import WarningRecord
from raysim.loggers.logger import RunInfo
from raysim.report.judging import target_of
from raysim.report.notebook import LiveOutput, in_notebook
from raysim.report.output import console
from raysim.report.units import duration, time_left
from raysim.runtime.listeners.logged_runs import configuration, open_loggers

from ..records import Run
from ..sweep_text import recorded_text
from . import table as tables

if TYPE_CHECKING:
    from raysim.report.written_table import WrittenTable

    from ..search.stages import StagedSearch

_ROWS = 8  # configurations in the table
_HERTZ = 4
_RANKED = 100  # runs a second, on average. Ranking thousands at every refresh would hold up the job


class Tally:
    """Counts the runs of a job, which may have several sweeps, and estimates the time left.

    Args:
        further: runs that follow those of the sweeps.
    """

    def __init__(self, further: int = 0) -> None:
        self.further = further
        self.begun = time.monotonic()
        self.further_ended = 0
        self.watches: list[Watch] = []
        self.said: set[str] = set()

    @property
    def total(self) -> int:
        """The number of all runs."""
        return self.further + sum(watch.search.total for watch in self.watches)

    @property
    def ended(self) -> int:
        """The number of runs with a result."""
        return self.further_ended + sum(len(watch.runs) - len(watch.failed) for watch in self.watches)

    def left(self, more: int = 0) -> str:
        """Return the remaining time at the speed so far: ", 40 s left"; ``more`` runs are done besides."""
        before = sum(watch.before for watch in self.watches)
        done = sum(len(watch.runs) + sum(watch.under_way.values()) for watch in self.watches) - before
        done += more + self.further_ended
        return time_left(time.monotonic() - self.begun, done, self.total - before - done)


class Watch:
    """Shows the progress of a sweep; a context manager around it.

    Args:
        search: the sweep's search.
        runs: runs that have ended; the sweep adds to them.
        shown: draw the table and print lines.
        tell: called with each line instead of printing it.
        tally: that of the job, if this sweep is a variant in it.
        label: the variant's.
    """

    def __init__(
        self,
        search: StagedSearch,
        runs: list[Run],
        shown: bool = False,
        tell: Callable[[str], Any] | None = None,
        tally: Tally | None = None,
        label: str = "",
    ) -> None:
        self.search = search
        self.definition = search.definition
        self.runs = runs
        self.shown = shown
        self.tell = tell
        self.tally = tally or Tally()
        self.label = label
        self.tally.watches.append(self)
        self.failed = {run.key for run in runs if run.status == "failed"}
        self.before = len(runs) - len(self.failed)
        self.under_way: dict[str, float] = {}
        self._reasons: set[str] = set()
        self._live: Any = None
        self._output: LiveOutput | None = None
        self._drawn = 0.0
        self._table: list[WrittenTable] = []
        self._ranked = -math.inf
        self._said = self.tally.said
        if shown:
            self.console = console()

    def __enter__(self) -> Watch:
        """Start the table."""
        if self.shown and self.console.is_terminal:
            from rich.live import Live

            self._live = Live(console=self.console, get_renderable=self.renderable, refresh_per_second=_HERTZ)
            self._live.start()
        elif self.shown and in_notebook():
            self._output = LiveOutput()
        self._advise()
        return self

    def __exit__(self, *_: object) -> None:
        """Remove the live table; the final one is printed afterwards."""
        if self._live is not None:
            self._live.transient = True
            self._live.stop()
            self._live = None
        if self._output is not None:
            self._show(self._output, "")
            self._output = None

    # ---- events ---------------------------------------------------------------------------------

    def _advise(self) -> None:
        """Advise on comparing runs that end at a target, whose last values differ only by chance."""
        target = next((rule.target for rule in self.definition.base.stop if rule.target), None)
        if target and not target_of(self.definition.block.at):
            wanted = ", ".join(f"{metric}: {value:g}" for metric, value in target.items())
            self.once(
                f"Runs end at {{{wanted}}}, so their last {self.definition.block.metric} says little. To rank by "
                "the cost of reaching the target, write metric: bits_up, client_updates, examples_seen, tokens_seen "
                "or sim_seconds, and at: "
                f"{{{wanted}}}."
            )

    def once(self, text: str) -> None:
        """Print a line about the whole sweep, once."""
        if text not in self._said:
            self._said.add(text)
            self.say(text)

    def warn(self, record: WarningRecord) -> None:
        """Print a warning once, or issue a Python warning if output is off."""
        if self.has_output:
            if record.passes_filters():
                self.once(f"warning: {record.text}")
        elif record.text not in self._said:
            self._said.add(record.text)
            record.warn(stacklevel=2)

    @property
    def has_output(self) -> bool:
        """True if lines reach the user."""
        return self.tell is not None or self.shown

    def report_progress(self, name: str, share: float, runs: int = 1) -> None:
        """Report the progress of a trial, from 0 to 1."""
        self.under_way[name] = min(share, 1.0) * runs
        self._redraw()

    def gone(self, name: str) -> None:
        """Report the end of a trial."""
        self.under_way.pop(name, None)

    def report_end(self, run: Run, more: int = 0) -> None:
        """Report a run that has ended. It must already be in ``runs``; ``more`` of its stack follow."""
        text = ", ".join(filter(None, (self.label, tables.line(run, self.definition, self._reasons))))
        self.failed.discard(run.key)
        if run.status == "failed":
            self.failed.add(run.key)
            self.say(f"{text}\n{run.error.rstrip()}")
        elif self._output is not None:
            self._redraw()
        elif self._live is None:
            self.say(f"{self.tally.ended}/{self.tally.total}  {text}{self.tally.left(more)}")

    # ---- drawing -----------------------------------------------------------------------------------------------

    def renderable(self) -> Any:
        """Return the best configurations so far, and the progress."""
        from rich.console import Group
        from rich.text import Text

        return Group(*self._best(), Text(self.progress(), style="bold"))

    def _redraw(self) -> None:
        """Update a notebook; a terminal updates itself."""
        if self._output is not None and time.monotonic() - self._drawn >= 1 / _HERTZ:
            best = "".join(table.html() for table in self._best())
            self._show(self._output, best)
            self._drawn = time.monotonic()

    def _show(self, output: LiveOutput, best: str) -> None:
        text = self.progress()
        output.show(f"{best}<div><b>{escape(text)}</b></div>", text)

    def _best(self) -> list[WrittenTable]:
        if self.runs and time.monotonic() - self._ranked >= len(self.runs) // _RANKED:
            outline = self.definition.outline
            table = tables.summary_table(self.runs, outline)
            self._table = [tables.table_with_units(table.head(_ROWS), outline, so_far=True)]
            self._ranked = time.monotonic()
        return self._table

    def progress(self) -> str:
        """Return a line with the numbers of runs and the time left."""
        counts = {status: sum(run.status == status for run in self.runs) for status in ("diverged", "failed")}
        text = f"{len(self.runs)} of {self.tally.total} runs"
        text += f", {len(self.under_way)} under way" if self.under_way else ""
        text += "".join(f", {n} {status}" for status, n in counts.items() if n)
        return f"{text}, {duration(time.monotonic() - self.tally.begun)}{self.tally.left()}"

    def say(self, text: str) -> None:
        """Print a line."""
        if self.tell is not None:
            self.tell(text)
        elif self.shown:
            self.console.print(text, markup=False, soft_wrap=True)


@contextmanager
def log_runs(
    watch: Watch, folder: Path | str | None, keep: Callable[..., None]
) -> Iterator[Callable[..., None]]:
    """Also send runs to the sweep's loggers: a parent run for the sweep, and a child run for each trial.

    A trial's metrics are sent when it has ended, since trials may train together or on other machines.

    Args:
        watch: the progress display, which shows the loggers' problems.
        folder: folder of the sweep; None if it has none.
        keep: called first with each run.

    Yields:
        The function to call with each run that has ended.

    Raises:
        ConfigError: a logger's package is missing or not set up.
    """
    definition = watch.definition
    chosen = watch.definition.base.loggers
    if not chosen:
        yield keep
        return
    with open_loggers(
        definition.name, configuration(recorded_text(definition)), folder, watch.warn
    ) as loggers:
        loggers.start(chosen)
        ended = []

        def keep_and_log(*runs: Run) -> None:
            keep(*runs)
            for run in runs:
                facts = {"trial": run.trial, "seed": run.seed, **run.values}
                one = loggers.run(chosen, RunInfo(f"trial-{run.trial}-seed-{run.seed}", facts))
                one.log(run.rows)
                one.end(run.status)
            ended.extend(runs)
            for problem in loggers.problems():
                watch.warn(problem)

        yield keep_and_log
        if ended and definition.spaces:
            from .figures import figure

            loggers.draw("sweep", lambda: figure(watch.runs, definition.outline))
