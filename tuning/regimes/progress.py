"""Reports the search of one variant of regimes as events of its job."""

from __future__ import annotations

import math
from collections.abc import Mapping

from raysim._jobs.event_reporting import report
from raysim._report import column_formatting
from raysim._report.job_events import PhaseChanged, Planned, Ranked

from ..search.spaces import label as describe_point
from .learning_rate_search import StepSizeSearch
from .regimes_config import RegimesConfig
from .trial_measurements import TrialScorer
from .tune_at_each_value import ValueSearch


class VariantProgressReporter:
    """Trials may be repeated with more rounds, so the runs to come are counted again after each stage.

    Args:
        label: the variant's.
        block: the ``regimes`` block.
        planned: the usual number of trials that tune each value.
        tests: that of the trials which follow them.
    """

    def __init__(self, label: str, block: RegimesConfig, planned: Mapping[float, int], tests: int) -> None:
        self._label = label
        self._block = block
        self._planned = planned
        self._tests = tests
        self._trials = dict.fromkeys(planned, 0)

    def report_planned_runs(self) -> None:
        """Report the runs to come."""
        left = sum(max(0, planned - self._trials[value]) for value, planned in self._planned.items())
        report(Planned(self._label, (left + self._tests) * self._block.seeds, is_estimate=True))

    def report_phase(self, phase: str) -> None:
        """Report that a phase begins."""
        report(PhaseChanged(self._label, phase))

    def report_stage(self, value: float, search: ValueSearch) -> None:
        """Report a stage of the search at a value."""
        block = search.block
        best = search.ranked[0]
        measured = TrialScorer(block).score_to_display_value(best.score)
        self._report_best(
            value,
            trials=len(search.ranked),
            metric=column_formatting.label(block.metric) if block.target is None else block.unit,
            measured=measured,
            best=block.number(measured) if math.isfinite(measured) else "",
            settings=describe_point(best.point),
            text=search.describe_progress(),
        )

    def report_grid(self, value: float, search: StepSizeSearch, rates: list[float], horizon: int) -> None:
        """Report that learning rates of a grid have run at a value, for ``horizon`` rounds."""
        lr = search.best()
        rounds = math.inf if lr is None else float(search.rounds[lr].mean())
        outcome = "none yet" if lr is None else f"best {lr:.3g}, {rounds:.1f} rounds"
        self._report_best(
            value,
            trials=len(search.rounds),
            metric="rounds",
            measured=rounds,
            best=f"{rounds:.1f}",
            settings=f"lr={lr or 0:.3g}",
            text=f"{len(rates)} learning rates from {min(rates):.3g} to {max(rates):.3g}, {horizon} rounds: {outcome}",
        )

    def _report_best(
        self, value: float, trials: int, metric: str, measured: float, best: str, settings: str, text: str
    ) -> None:
        self._trials[value] = trials
        self.report_planned_runs()
        where = f"{self._block.along} {value}"
        ranked = Ranked(
            self._label,
            metric=f"best {metric}",
            value=measured,
            best=best,
            trials=sum(self._trials.values()),
            settings=f"{where}: {settings}",
            text=f"{self._label}, {where}: {text}",
        )
        report(ranked)
