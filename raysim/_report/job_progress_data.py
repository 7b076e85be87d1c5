"""How far a job of many runs has come, as plain data. The terminal, notebooks and the browser all show it."""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Literal

from pydantic import FiniteFloat, TypeAdapter

from raysim._report.column_formatting import duration
from raysim._report.math_labels import to_single_line

FILE = "progress.json"
SILENCE = 180.0  # seconds without a new file, after which a job counts as killed
WAITING = "waiting"
DONE = "done"

Kind = Literal["study", "sweep", "regimes", "paper"]
State = Literal["running", "finished", "stopped", "failed", "killed"]


@dataclass(frozen=True)
class MethodProgress:
    """The progress of one method of a job, under one condition.

    Args:
        label: its name in the results.
        method: that name without the condition.
        phase: "waiting", "done", or what it is doing, such as "tuning".
        trials: the number of configurations that have a result.
        ended: the runs that have ended.
        total: all of its runs, as far as they are known.
        metric: what ``value`` is, such as "best validation loss".
        value: its result so far, if it has one.
        best: that value with its unit.
        settings: the hyperparameters of the best trial.
    """

    label: str
    method: str = ""
    phase: str = WAITING
    trials: int = 0
    ended: int = 0
    total: int = 0
    metric: str = ""
    value: FiniteFloat | None = None
    best: str = ""
    settings: str = ""


@dataclass(frozen=True)
class JobProgress:
    """The state of a job at one moment.

    Args:
        kind: what the job is.
        name: the job's name.
        state: as the job last wrote it; a reader of its file should call ``current_state``.
        started: when this attempt began, in seconds since 1970.
        updated: when the job had this state.
        methods: the progress of each method.
        ended: the runs that have ended, including those that were ``reused``, ``diverged`` or ``failed``.
        total: all runs; ``is_estimate`` while a search of open length goes on.
        share: the length of the bar, from 0 to 1. It does not fall when the total grows.
        seconds_left: None while that is unknown, and after the end.
        error: why the job has failed.
        host: the machine on which the job runs, as process ``pid``.
        version: the version of the JSON format.
    """

    kind: Kind
    name: str
    state: State
    started: FiniteFloat
    updated: FiniteFloat
    methods: tuple[MethodProgress, ...] = ()
    ended: int = 0
    reused: int = 0
    diverged: int = 0
    failed: int = 0
    total: int = 0
    is_estimate: bool = False
    share: FiniteFloat = 0.0
    seconds_left: FiniteFloat | None = None
    error: str = ""
    host: str = field(default_factory=lambda: os.uname().nodename)
    pid: int = field(default_factory=os.getpid)
    version: Literal[1] = 1

    @staticmethod
    def from_json(text: str | bytes) -> JobProgress:
        """Read a job's file. Raises ``ValueError`` if it is damaged or not a job's."""
        return _JSON.validate_json(text)

    def to_json(self) -> str:
        """Return the text of the job's file."""
        return _JSON.dump_json(self).decode()

    def current_state(self) -> State:
        """Return the state, or "killed" if the process is gone or has long stopped writing its file."""
        if self.state == "running" and (time.time() - self.updated > SILENCE or self._is_process_dead()):
            return "killed"
        return self.state

    def _is_process_dead(self) -> bool:
        try:
            if self.host == os.uname().nodename and self.pid > 0:
                os.kill(self.pid, 0)
        except (OSError, OverflowError) as error:  # another user's process refuses the signal
            return isinstance(error, ProcessLookupError)
        return False

    def summary(self) -> str:
        """Return the words beside the bar: "38 of about 216 runs, 12 reused, 4 min left"."""
        parts = [f"{self.ended:,} of {'about ' * self.is_estimate}{self.total:,} runs"]
        counts = {"reused": self.reused, "diverged": self.diverged, "failed": self.failed}
        parts += [f"{number:,} {word}" for word, number in counts.items() if number]
        if (state := self.current_state()) != "running":
            parts.append(f"{state} after {duration(self.updated - self.started)}")
        elif not self.total:
            return "starting"
        elif self.seconds_left:
            parts.append(f"{duration(self.seconds_left)} left")
        return ", ".join(parts)

    def table(self, max_rows: int | None = None) -> list[tuple[str, ...]]:
        """Return the headings and then the rows as text, without empty columns."""
        rows = _collapse_to_max_rows(self.methods, max_rows or len(self.methods))
        metrics = {row.metric for row in rows if row.best}
        heading = next(iter(metrics)) if len(metrics) == 1 else "result"
        is_one_sweep = self.kind == "sweep" and [row.label for row in rows] == [self.name]
        lines = [("sweep" if is_one_sweep else "variant", "phase", "trials", "runs", heading, "settings")]
        for row in rows:
            best = f"{row.metric} {row.best}" if row.best and len(metrics) > 1 else row.best
            runs = f"{row.ended}/{row.total}"
            lines.append((row.label, row.phase, str(row.trials or ""), runs, best, row.settings))
        columns = [map(to_single_line, column) for column in zip(*lines, strict=True) if any(column[1:])]
        return list(zip(*columns, strict=True))


_JSON = TypeAdapter(JobProgress)


def _collapse_to_max_rows(rows: Sequence[MethodProgress], max_rows: int) -> Sequence[MethodProgress]:
    """Return at most ``max_rows`` rows: merge each method's conditions first, and then the inactive methods."""
    if len(rows) <= max_rows:
        return rows
    methods: dict[str, list[MethodProgress]] = {}
    for row in rows:
        methods.setdefault(row.method or row.label, []).append(row)
    names = sorted(methods, key=lambda name: all(row.phase in (WAITING, DONE) for row in methods[name]))
    if len(names) <= max_rows:
        return [_merge_progress_rows(name, group) for name, group in methods.items()]
    hidden = names[max_rows - 1 :]
    rest = _merge_progress_rows(f"{len(hidden)} more", [row for name in hidden for row in methods.pop(name)])
    return [*(_merge_progress_rows(name, group) for name, group in methods.items()), replace(rest, best="")]


def _merge_progress_rows(label: str, rows: Sequence[MethodProgress]) -> MethodProgress:
    if len(rows) == 1:
        return rows[0]
    phases = Counter(row.phase for row in rows)
    ranked = sorted((row for row in rows if row.best), key=lambda row: row.value or 0.0) or rows
    return MethodProgress(
        label,
        phase=", ".join(f"{number} {phase}" for phase, number in phases.items()),
        trials=sum(row.trials for row in rows),
        ended=sum(row.ended for row in rows),
        total=sum(row.total for row in rows),
        metric=ranked[0].metric,
        best=" to ".join(dict.fromkeys([ranked[0].best, ranked[-1].best])),
    )
