"""Adds up the events of a job to its progress, and estimates the time left."""

from __future__ import annotations

import math
import time
from collections import Counter
from dataclasses import replace
from typing import Any

from raysim._report.events import Event, Waiting
from raysim._report.job_events import Advanced, PhaseChanged, Planned, Ranked, RunsEnded, Started
from raysim._report.job_progress_data import DONE, WAITING, JobProgress, Kind, MethodProgress, State


class JobProgressTracker:
    """The time left follows from the pace of the runs that have trained, so reused runs do not change it.

    Attributes:
        progress: the latest state. It is replaced as a whole, so other threads may read it.
    """

    def __init__(self, kind: Kind, name: str) -> None:
        self.progress = JobProgress(kind, name, "running", started=time.time(), updated=time.time())
        self._rows: dict[str, MethodProgress] = {}
        self._plans: dict[str, dict[str, Planned]] = {}
        self._phases: dict[str, str] = {}
        self._counts: Counter[str] = Counter()
        self._under_way: dict[str, float] = {}
        self._trained = 0.0  # runs, with fractions of those in progress
        self._seconds = 0.0  # that these took
        self._counted_until: float | None = None

    def current(self) -> JobProgress:
        """Return the progress with the present time."""
        return replace(self.progress, updated=time.time())

    def add(self, event: Event) -> None:
        """Update the progress."""
        if isinstance(event, (Planned, PhaseChanged, RunsEnded, Ranked)):
            self._update_method_row(event)
        elif isinstance(event, Advanced):
            self._under_way[event.group] = event.runs
            if not event.runs:
                del self._under_way[event.group]
        if isinstance(event, Started) or (
            self._counted_until is not None and self._is_after_non_training_time(event)
        ):
            self._counted_until = time.monotonic()
        self._update_totals()

    def end(self, state: State, error: str = "") -> None:
        """Record how the job has ended."""
        rows = self.progress.methods
        if state == "finished":  # estimates may have been too high
            rows = tuple(replace(row, phase=DONE, total=row.ended) for row in rows)
            self._set_progress_fields(total=self.progress.ended, share=1.0, is_estimate=False)
        rows = tuple(row if row.phase in (WAITING, DONE) else replace(row, phase="stopped") for row in rows)
        self._set_progress_fields(state=state, error=error, methods=rows, seconds_left=None)

    def _set_progress_fields(self, **fields: Any) -> None:
        self.progress = replace(self.progress, **fields)

    def _is_after_non_training_time(self, event: Event) -> bool:
        """Return whether the time before an event went into reading runs, or into choosing and awaiting hardware."""
        if isinstance(event, RunsEnded):
            return event.status == "reused"
        return isinstance(event, (Waiting, PhaseChanged)) and not self._trained

    def _update_method_row(self, event: Planned | PhaseChanged | RunsEnded | Ranked) -> None:
        row = self._rows.get(event.label) or MethodProgress(event.label)
        plans = self._plans.setdefault(event.label, {})
        if isinstance(event, Planned):
            plans[event.part] = event
            row = replace(row, method=event.method or row.method)
        elif isinstance(event, PhaseChanged):
            self._phases[event.label] = event.phase
        elif isinstance(event, RunsEnded):
            self._counts[event.status] += event.runs
            row = replace(row, ended=row.ended + event.runs)
            if plan := plans.get(event.part):
                stored = plan.stored - event.runs * (event.status == "reused")
                plans[event.part] = replace(plan, runs=max(0, plan.runs - event.runs), stored=max(0, stored))
        else:
            row = replace(row, trials=event.trials, metric=event.metric, value=None, best="", settings="")
            if math.isfinite(event.value):
                row = replace(row, value=float(event.value), best=event.best, settings=event.settings)
        phase = DONE
        if any(plan.runs > plan.stored or plan.is_estimate for plan in plans.values()):
            phase = self._phases.get(event.label) or WAITING
        total = row.ended + sum(plan.runs for plan in plans.values())
        self._rows[event.label] = replace(row, phase=phase, total=total)

    def _update_totals(self) -> None:
        plans = [plan for parts in self._plans.values() for plan in parts.values()]
        ended = self._counts.total()
        self._set_progress_fields(
            methods=tuple(self._rows.values()),
            ended=ended,
            reused=self._counts["reused"],
            diverged=self._counts["diverged"],
            failed=self._counts["failed"],
            total=ended + sum(plan.runs for plan in plans),
            is_estimate=any(plan.is_estimate for plan in plans),
        )
        if self._counted_until is None:
            return
        under_way = sum(self._under_way.values())
        # An open search counts for a run at least, so that the bar is not full before it ends.
        to_train = max(0.0, sum(max(plan.runs - plan.stored, plan.is_estimate) for plan in plans) - under_way)
        share = self.progress.share
        if (step := ended - self._counts["reused"] + under_way - self._trained) > 0:
            self._trained += step
            self._seconds += time.monotonic() - self._counted_until
            self._counted_until = time.monotonic()
            # If the total has grown, the rest of the bar fills more slowly.
            share += (1 - share) * step / (step + to_train)
        self._set_progress_fields(
            share=max(share, 1 - to_train / max(1, self.progress.total)),
            seconds_left=to_train * self._seconds / self._trained if self._trained else None,
        )
