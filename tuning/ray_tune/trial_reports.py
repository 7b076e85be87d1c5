"""What Ray Tune adds to a group of runs: reports for its schedulers, the history of PBT, and lent placement groups."""

from __future__ import annotations

import contextlib
import functools
import json
import math
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ray.exceptions import RayError

from raysim._actors.cluster import placement_groups
from raysim._actors.cluster.bundles import actor_bundles
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.replay.digests import KEY
from raysim._coordinator.replay.resuming import StaleCheckpoint
from raysim._report.events import Warned
from raysim._report.headline_metric import metrics_table
from raysim._report.run_scoring import table_to_metric_rows

from ..storage.run_records import status_from_metrics
from ..sweeps.run_warnings import require_metric
from ..vectorised.population import Population
from ..vectorised.run_group import RunGroup
from ..vectorised.run_together import describe_group_failure, describe_vectorised_group
from .reported_metric import (
    JUDGED,
    common_period,
    encode_scheduler_values,
    objective,
    objective_per_report,
    objective_without_value,
    rounds_per_report,
    rows_until,
)
from .trial_base import (
    TrialContext,
    hyperparameter_values,
    vectorised_config_indices,
    vectorised_config_values,
)

if TYPE_CHECKING:
    from ..sweeps.definition import SweepDefinition


class TrialReporter:
    """Advances the runs of a trial from report to report: one configuration's seeds, or one seed's stack.

    All results have ``round``, ``objective`` (finite), ``warnings`` and ``notes``.

    Those of a configuration have the metrics (their mean over seeds), ``judged`` (see ``reported_metric.py``) and
    ``rows``: evaluations by seed as JSON, all of them if ``whole``, else those since the last result.

    A stack has the objective of its best configuration, and at the end ``runs``: the rows of each configuration by its
    number, as JSON. If it raises an error it ends without runs, and the sweep repeats them one by one.

    Args:
        worker: the process.
        point: see ``SweepTrial``.
        stored: the rows of the configuration's runs that have finished, by seed.
    """

    def __init__(self, worker: TrialContext, point: dict[str, Any], stored: dict[int, list[Any]]) -> None:
        self.worker = worker
        self.definition = worker.definition
        self.point = point
        self.members = vectorised_config_indices(point)
        self.values = hyperparameter_values(point)
        seeds = [int(seed) for seed in str(point["seeds"]).split(",")]
        self.stored = {seed: stored[seed] for seed in seeds if seed in stored}
        self.seeds = [seed for seed in seeds if seed not in stored]  # those that train
        self.history: list[Any] = [[0, self.values]]
        self.idle = 0
        self.told: dict[int, int] = {}  # the number of rows that were reported, by seed
        self._log = EventLog()
        self._notes: list[str] = []
        # It is empty until it is needed, since building an experiment may take a pilot run.
        self.group = RunGroup([], self._notes.append)

    def _fill_group(self) -> None:
        if self.group.simulations:
            return
        if self.members:
            values = vectorised_config_values(self.point, self.definition).values()
            runs = Population([self.worker.simulation(each, self.seeds[0]) for each in values])
        else:
            runs = [self.worker.simulation(self.values, seed) for seed in self.seeds]
        self.group = RunGroup(runs, self._notes.append, room=functools.partial(_lend_room, self.definition))

    @contextlib.contextmanager
    def _in_worker(self) -> Iterator[None]:
        """Collect warnings, and share data and networks. Traces of devices are read during the rounds too."""
        with (
            self._log.forward_warnings(),
            self.worker.driver.read_data_on_driver(),
            self.worker.reuse.active(),
        ):
            yield

    def step(self) -> dict[str, Any]:
        """Run up to the next report."""
        self._fill_group()
        first = self.group.simulations[0]
        period = common_period(self.definition) if self.definition.scheduler else first.evaluate_every
        step = rounds_per_report(period, first.rounds, self.definition.block.reports)
        result = self._report_stack(step) if self.members else self._report_seeds(period, step)
        warned = [event.record for event in self._log.events if isinstance(event, Warned)]
        result |= {"warnings": json.dumps(warned), "notes": json.dumps(self._notes)}
        self._log.events.clear()
        self._notes.clear()
        return result

    def save(self, root: Path) -> None:
        """Write the state of all runs with their metrics."""
        self.group.save(root, history=self.history, values=self.values, idle=self.idle)

    def load(self, root: Path) -> None:
        """Continue from a checkpoint with this trial's values, which may differ from those of the checkpoint."""
        self._fill_group()
        self.told = {}
        try:
            with self._in_worker():
                facts = self.group.load(root, history=list, values=dict, idle=int)
        except StaleCheckpoint:
            self.group.close()
            return
        self.history, self.idle = facts["history"], facts["idle"]
        if facts["values"] != self.values:
            self.history.append([self.group.coordinators[0].server.round, self.values])
            self.idle = 0

    # ---- the configurations of a stack -----------------------------------------------------------------------

    def _report_stack(self, step: int) -> dict[str, Any]:
        definition, group = self.definition, self.group
        result: dict[str, Any] = {}
        try:
            with self._in_worker():
                statuses = group.advance(step)
        except RayError:  # of the driver's node; the trial continues from its checkpoint
            raise
        except Exception as error:
            group.close()
            self._notes.append(describe_group_failure(len(self.members), error))
            statuses, result = set(), {"done": True, "runs": "{}"}
        if "finished" in statuses:
            curves = [table_to_metric_rows(metrics_table(rows, False)) for rows in group.curves]
            result = {"done": True, "runs": _as_json(self.members, curves)}
            result[KEY] = _as_json(self.members, group.digests)
            if not definition.sampler:  # an adaptive search vectorises runs in every stage
                self._notes.append(describe_vectorised_group(group.simulations))
        stable = [rows for rows in group.curves if status_from_metrics(rows) == "finished"]
        if stable:
            self._require_metric(stable[0])
        best = min if definition.mode == "min" else max
        values = [objective([rows], definition) for rows in stable] or [objective_without_value(definition)]
        return result | {"round": group.round, "objective": best(values)}

    def _require_metric(self, rows: list[Any]) -> None:
        # With Evaluation.every, the last row may lack the clients' metrics.
        require_metric(self.definition, dict.fromkeys(column for row in rows for column in row))

    # ---- the seeds of a configuration ------------------------------------------------------------------------

    def _report_seeds(self, period: int, step: int) -> dict[str, Any]:
        definition, group = self.definition, self.group
        coordinators = group.coordinators
        statuses = set() if self.idle else self._train_until_next_report(period, step)
        if coordinators != group.coordinators:  # a run began again, and has new rows
            self.told = {}
        rounds = group.simulations[0].rounds
        curves = self._metric_rows_by_seed(whole=statuses == {"finished"})
        stored_diverged = [status_from_metrics(curves[seed]) == "diverged" for seed in self.stored]
        diverged = self.idle > 0 or "diverged" in statuses or any(stored_diverged)
        self.idle = self.idle + step if diverged else 0
        result = self._mean_metrics_over_seeds(list(curves.values()), diverged)
        result["round"] = min(rounds, group.round + self.idle)
        over = diverged and not definition.uses_pbt  # PBT replaces trials that diverged
        result["done"] = over or statuses == {"finished"} or result["round"] >= rounds
        result["status"] = "diverged" if diverged else "finished" if result["done"] else "running"
        if definition.scheduler is not None:
            result[JUDGED] = encode_scheduler_values(
                curves.values(), definition, result["status"], result["round"]
            )
        since = {seed: rows[self.told.get(seed, 0) :] for seed, rows in curves.items()}
        result |= {"rows": json.dumps(since), "whole": not self.told, "history": json.dumps(self.history)}
        if len(self.history) == 1:
            result[KEY] = _as_json(self.seeds, group.digests)
        self.told = {seed: len(rows) for seed, rows in curves.items()}
        return result

    def _train_until_next_report(self, period: int, step: int) -> set[str]:
        """Run to the next multiple of ``step``; if the scheduler got no value at the last one, only until it can."""
        group, has_scheduler = self.group, self.definition.scheduler is not None
        while True:
            is_owed = has_scheduler and group.round >= step and not self._has_scheduler_value(step)
            with self._in_worker():
                statuses = group.advance(period if is_owed else step)
            is_over = "diverged" in statuses or "stopped" not in statuses
            if is_over or not is_owed or group.round % step == 0 or self._has_scheduler_value(step):
                return statuses

    def _has_scheduler_value(self, step: int) -> bool:
        """Return whether there is a value for the scheduler since the last multiple of ``step``."""
        judged = objective_per_report(self._metric_rows_by_seed().values(), self.definition, self.group.round)
        return bool(judged) and judged[-1][0] // step == self.group.round // step

    def _metric_rows_by_seed(self, whole: bool = False) -> dict[int, list[Any]]:
        """The rows of every seed. Stored ones keep pace with those that train, unless all of them are wanted."""
        round = self.group.round
        stored = {seed: rows if whole else rows_until(rows, round) for seed, rows in self.stored.items()}
        return stored | dict(zip(self.seeds, self.group.curves, strict=True))

    def _mean_metrics_over_seeds(self, curves: list[list[Any]], diverged: bool) -> dict[str, Any]:
        """Mean metrics over seeds, and the objective."""
        last = [rows[-1] for rows in curves]
        columns = [c for c in last[0] if c != "round" and all(c in row for row in last)]
        means = {c: math.fsum(row[c] for row in last) / len(last) for c in columns}
        if diverged:
            return means | {"objective": objective_without_value(self.definition)}
        self._require_metric(self.group.curves[0])
        return means | {"objective": objective(curves, self.definition)}


def _lend_room(definition: SweepDefinition, index: int) -> contextlib.AbstractContextManager[None]:
    """Return a context in which the client actors of one seed use their part of the trial's placement group."""
    placement = definition.base.placement
    if not placement.actors:
        return contextlib.nullcontext()
    first = index * len(actor_bundles(placement))
    return placement_groups.lend_placement_group(first, again=definition.one_trial_per_seed)


def _as_json(numbers: list[int], values: list[Any]) -> str:
    return json.dumps(dict(zip(numbers, values, strict=True)))
