"""Progress of a run: a bar on a terminal or in a notebook, a few lines in a log file; and a closing table."""

from __future__ import annotations

import contextlib
import inspect
import sys
import threading
import time
import traceback
import warnings
from collections import deque
from html import escape
from itertools import takewhile
from typing import TYPE_CHECKING, Any

from raysim._core.common.common_metric_names import USUAL
from raysim._core.warning_categories import TrainingWarning, WarningRecord
from raysim._report.broken_pipe import console
from raysim._report.column_formatting import duration, format_count, format_with_unit, rate
from raysim._report.events import (
    Evaluated,
    Event,
    Listener,
    Ready,
    Resumed,
    RoundDone,
    Timed,
    Waiting,
    Warned,
)
from raysim._report.notebook_output import UpdatableCellOutput, in_notebook
from raysim._report.output_above_progress import redirect_output_above_display

if TYPE_CHECKING:
    from raysim._report.result_protocol import EndedRun

_LINES = 10  # lines per run in a log file
_WINDOW = 50  # rounds over which the speed is averaged
_HERTZ = 4  # redraws of a terminal's bar per second; one takes about a millisecond


class RunProgress(Listener):
    """Shows a run's events.

    On a terminal and in a notebook it draws a bar with round, loss, accuracy, client updates per second and the time
    left; elsewhere it prints a line every tenth of the rounds. Each warning is shown once.

    Args:
        rounds: communication rounds of the run.
        shown: unless it is True, no text is printed, and warnings become Python warnings. None still draws the bar, and
            warns of a run that diverged.
        terminal: rich's console; None for the standard output.
    """

    def __init__(self, rounds: int, shown: bool | None, terminal: Any = None) -> None:
        self.rounds, self.shown = rounds, shown
        self.latest: dict[str, float] = {}
        self._warned: set[str] = set()
        self._speed: deque[tuple[float, float]] = deque(maxlen=_WINDOW)
        self._line_due = 0
        self._drawn = 0.0
        self._bar: TerminalBar | NotebookBar | None = None
        if shown or (shown is None and is_interactive_output()):
            self.console: Any = terminal or console()
            if self.console.is_interactive:
                self._bar = TerminalBar(self.console, rounds)
            elif in_notebook():
                self._bar = NotebookBar(rounds)

    def on_event(self, event: Event, run: Any = None) -> None:
        """Show an event, if an update is due."""
        if isinstance(event, Warned):
            self._show_warning_once(event.record)
        elif isinstance(event, (RoundDone, Evaluated)):
            self._update_from_event(event)
        elif self.shown and isinstance(event, Ready):
            self._print(_format_ready_event(event))
            for text in event.advice:
                self._print(text)
        elif self.shown and isinstance(event, Timed):
            self._print(describe_timing(event))
        elif self.shown and isinstance(event, Waiting):
            self._print(event.text)
        elif isinstance(event, Resumed):
            self._show_resumed_round(event.round)

    def on_result(self, result: EndedRun) -> None:
        """Stop the bar and print the closing table."""
        self._stop()
        if self.shown:
            from raysim._report.run_tables import advice, run_summary_table

            self.console.print(run_summary_table(result))
            for line in advice(result).splitlines():  # commands are not wrapped, so that they can be copied
                self.console.print(line, style="bold", markup=False, soft_wrap=line.startswith("  "))
        elif self.shown is None and result.status == "diverged":
            from raysim._report.run_tables import advice

            warnings.warn(advice(result), TrainingWarning, stacklevel=_user_call_stacklevel())

    def on_error(self, error: BaseException, run: Any = None) -> None:
        """Stop the bar."""
        self._stop()

    def _stop(self) -> None:
        if self._bar is not None:
            self._redraw_bar(self._bar)
            self._bar.stop()
            self._bar = None

    def _update_from_event(self, event: RoundDone | Evaluated) -> None:
        """Record an event's metrics and speed, and redraw the bar or print a line if that is due."""
        self.latest |= event.facts()
        if isinstance(event, Evaluated) or not (self.shown or self._bar):
            return
        self._speed.append((event.seconds, event.client_updates))
        if self._bar is None:
            self._print_log_line_if_due(event.round)
        elif time.monotonic() - self._drawn >= self._bar.pause:
            self._redraw_bar(self._bar)

    def _print_log_line_if_due(self, round: int) -> None:
        """Print a line for a log file, if one is due."""
        if round >= self._line_due or round == self.rounds:
            self._line_due = round - round % -(-self.rounds // _LINES) + -(-self.rounds // _LINES)
            self._print(f"round {round}/{self.rounds}  {self._format_latest_metrics()}")

    def _redraw_bar(self, bar: TerminalBar | NotebookBar) -> None:
        self._drawn = time.monotonic()
        bar.update(int(self.latest.get("round", 0)), self._format_latest_metrics())

    def _format_latest_metrics(self) -> str:
        """Format the latest loss, accuracy, simulated time, staleness and speed, as far as they are known."""
        names = ["loss", "accuracy"]
        if not self.latest.keys() & set(names):  # an evaluation function returns other numbers
            names = [name for name in USUAL if name in self.latest][:2]
        if self.latest.keys() & {"own_loss", "tuned_loss"}:
            names.append("client_accuracy" if "client_accuracy" in self.latest else "client_loss")
        parts = [
            f"{n.replace('_', ' ')} {format_with_unit(n, self.latest[n])}" for n in names if n in self.latest
        ]
        if "sim_seconds" in self.latest:
            parts.append(f"{format_with_unit('sim_seconds', self.latest['sim_seconds'])} simulated")
        if "staleness" in self.latest:
            parts.append(f"staleness {self.latest['staleness']:.1f}")
        if self._speed:
            (first_s, first), (last_s, last) = self._speed[0], self._speed[-1]
            if len(self._speed) == 1:
                first_s, first = 0.0, 0.0
            if last_s > first_s:
                parts.append(f"{rate((last - first) / (last_s - first_s))} client updates/s")
        return "  ".join(parts)

    def _show_resumed_round(self, round: int) -> None:
        if self.shown:
            self._print(f"Continuing after round {round}.")
        self.latest["round"] = round
        if self._bar is not None:
            self._bar.begin(round)

    def _show_warning_once(self, record: WarningRecord) -> None:
        if record.text in self._warned:
            return
        self._warned.add(record.text)
        if not self.shown:
            record.warn(stacklevel=3)
        elif record.passes_filters():
            self._print(f"warning: {record.text}", style="yellow")

    def _print(self, text: str, style: str | None = None) -> None:
        """Print a line above the bar, unwrapped: terminals wrap lines themselves, and log files need no wrapping."""
        self.console.print(text, style=style, markup=False, highlight=False, soft_wrap=True)


def is_interactive_output() -> bool:
    """Return whether output goes to a terminal or a notebook. Bars of several threads would overwrite each other."""
    is_terminal = getattr(sys.stdout, "isatty", bool)()
    return (is_terminal or in_notebook()) and threading.current_thread() is threading.main_thread()


def _user_call_stacklevel() -> int:
    """Return the ``stacklevel`` of the user's call, since Python shows a warning only once for each line."""
    frames = traceback.walk_stack(inspect.currentframe())
    modules = (frame.f_globals.get("__name__", "") for frame, _ in frames)
    return sum(1 for _ in takewhile(lambda name: name.startswith(("raysim.", "contextlib")), modules))


def describe_timing(event: Timed) -> str:
    """Return a line with the time of each backend that works, and the choice."""
    works = {backend: seconds for backend, seconds in event.seconds.items() if seconds < float("inf")}
    tried = ", ".join(
        f"{backend} {format_with_unit('seconds', seconds)}" for backend, seconds in works.items()
    )
    when = "Timed earlier on this kind of GPU" if event.remembered else "Timed the first block"
    return f"{when}: {tried}. Running as {event.form}."


def _format_ready_event(event: Ready) -> str:
    """Return the opening line of a run: its clients, data, model size, backend and hardware."""
    who = format_count(event.clients, "client")
    if event.cohort < event.clients:
        who += f" ({event.cohort:,} a round)"
    how = "by your own code" if event.form == "own" else f"with the backend {event.form!r}"
    how += " (channels last)" if event.channels_last else ""
    blocks = f"in blocks of {event.block:,} clients" if event.block > 1 else "one client at a time"
    return (
        f"{who}, {format_count(event.examples, 'training example')}, {format_count(event.parameters, 'parameter')}; "
        f"trained {how}{' ' + event.device if event.device else ''}, {blocks}"
    )


class TerminalBar:
    """A progress bar on the last line of a terminal, with rounds, metrics and the time left.

    Args:
        console: rich's console of that terminal.
        rounds: communication rounds of the run.
    """

    pause = 0.1
    """Minimum seconds between updates, since there may be thousands of rounds per second."""

    def __init__(self, console: Any, rounds: int) -> None:
        from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

        self._bar = Progress(
            TextColumn("rounds"),
            BarColumn(bar_width=24),
            MofNCompleteColumn(),
            TextColumn("{task.fields[facts]}"),
            TimeRemainingColumn(compact=True),
            console=console,
            refresh_per_second=_HERTZ,
            redirect_stdout=False,
            redirect_stderr=False,
        )
        self._task = self._bar.add_task("rounds", total=rounds, facts="starting")
        self._shown = contextlib.ExitStack()
        self._shown.enter_context(redirect_output_above_display(console))
        self._shown.enter_context(self._bar)

    def begin(self, round: int) -> None:
        """Continue after this round, and estimate the time left from the rounds that follow."""
        self._bar.reset(self._task, completed=round)

    def update(self, round: int, facts: str) -> None:
        """Show that this round is done."""
        self._bar.update(self._task, completed=round, facts=facts)

    def stop(self) -> None:
        """Leave the bar as it is."""
        self._shown.close()


class NotebookBar:
    """A progress bar in the output of a notebook cell.

    Args:
        rounds: communication rounds of the run.
    """

    pause = 0.25

    def __init__(self, rounds: int) -> None:
        self._rounds, self._output = rounds, UpdatableCellOutput()
        self.begin(0)
        self.update(0, "starting")

    def begin(self, round: int) -> None:
        """Continue after this round, and estimate the time left from the rounds that follow."""
        self._first, self._began = round, time.monotonic()

    def update(self, round: int, facts: str) -> None:
        """Show that this round is done."""
        text = f"{round}/{self._rounds}  {facts}{self._format_time_left(round)}"
        bar = f'<progress value="{round}" max="{self._rounds}" style="width: 16em"></progress>'
        self._output.show(f'<div style="white-space: pre-wrap">{bar}  {escape(text)}</div>', f"round {text}")

    def stop(self) -> None:
        """Leave the bar as it is."""

    def _format_time_left(self, round: int) -> str:
        """Return the estimated time left, such as "  12 s left"."""
        done, left = round - self._first, self._rounds - round
        seconds = (time.monotonic() - self._began) / done * left if done > 0 else 0.0
        return f"  {duration(seconds)} left" if seconds >= 1 else ""
