"""A Ray Tune trial: one configuration with its group of seeds. Each step covers several evaluations."""

from __future__ import annotations

import contextlib
import copy
import glob
import json
import math
import os
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, Any

import torch
from ray import tune

from raysim.core.plugin import ConfigError
from raysim.engine import gpu_memory
from raysim.engine.threads import use
from raysim.report.events import Warned
from raysim.runtime.checkpoint_timer import CheckpointTimer
from raysim.runtime.cluster import local_ray, placement_groups
from raysim.runtime.cluster.driver_node import DriverNode
from raysim.runtime.incremental import IncrementalRun
from raysim.runtime.reuse import Reuse
from raysim.stored import storage
from raysim.stored.manifest import CheckpointError, Damaged, parse_json

from ..records import status_of
from .judging import JUDGED, judged_values, objective, rounds_per_report, rows_until, scheduler_values, worst

if TYPE_CHECKING:
    from ..definition import SweepDefinition

NOT_VALUES = ("trial", "seeds")


def values_of(point: dict[str, Any]) -> dict[str, Any]:
    """Return the coded values of a trial's configuration."""
    return {path: value for path, value in point.items() if path not in NOT_VALUES}


class SweepTrial(tune.Trainable):
    """A configuration of a sweep.

    ``config["point"]`` has its number (``trial``), the ``seeds`` as text, and the coded values by field. Results have
    ``round``, the metrics (their mean over seeds), ``objective`` (finite), ``judged`` (see ``judging.py``) and
    ``rows``: evaluations by seed as JSON, all of them if ``whole``, else those since the last result.
    """

    def setup(
        self,
        config: dict[str, Any],
        definition: SweepDefinition | None = None,
        ended: dict[str, Any] | None = None,
        driver: DriverNode | None = None,
        begun: dict[str, dict[int, list[Any]]] | None = None,
        working_folder: str = "",
    ) -> None:
        """Store the sweep; experiments are prepared in the first step.

        Args:
            config: the configuration.
            definition: the sweep.
            ended: the last result of each trial that has ended, by its ``identity``.
            driver: the node with the sweep's folder and the data.
            begun: the rows of finished runs by seed, for each configuration that lacks other seeds.
            working_folder: the driver's, against which the user's code resolves relative paths.
        """
        assert definition is not None
        if os.path.isdir(working_folder):  # another node may lack it
            os.chdir(working_folder)
        local_ray.shield_only_this_process()
        self.driver = driver or DriverNode()
        use(definition.base.placement.threads)
        if definition.block.gpus and not definition.base.placement.actors and torch.cuda.is_available():
            gpu_memory.limit(definition.block.gpus)
        self.definition, self.ended, self.begun = definition, ended or {}, begun or {}
        self.reuse = Reuse(1 if definition.apart else len(definition.seeds))
        self.runs: list[IncrementalRun] = []
        self._take(config)

    def reset_config(self, new_config: dict[str, Any]) -> bool:
        """Reuse the process for another trial."""
        self.cleanup()
        self._take(new_config)
        return True

    def cleanup(self) -> None:
        """End the client actors."""
        for run in self.runs:
            run.close()
        self.runs = []

    def _take(self, config: dict[str, Any]) -> None:
        point = config["point"]
        self.values = values_of(point)
        self.known = self.ended.get(identity(point))
        seeds = [int(seed) for seed in str(point["seeds"]).split(",")]
        stored = self.begun.get(json.dumps(self.values, sort_keys=True), {})
        self.stored = {seed: stored[seed] for seed in seeds if seed in stored}
        self.seeds = [seed for seed in seeds if seed not in stored]  # those that train
        self.history: list[Any] = [[0, self.values]]
        self.timer = CheckpointTimer(self.definition.base.checkpoint_seconds)
        self.idle = 0
        self._tell_again()

    def _tell_again(self) -> None:
        """Let the next result have all rows."""
        self.told: dict[int, int] = {}
        self.whole = True

    def _begin(self) -> None:
        size = (
            len(placement_groups.bundles(self.definition.base.placement))
            if self.definition.base.placement.actors
            else 0
        )
        for i, seed in enumerate(self.seeds):
            simulation = self.definition.simulation(self.values, seed)
            room = placement_groups.lent(i * size) if size else contextlib.nullcontext()
            with self.driver.reading(), self.reuse.active(), room:
                self.runs.append(IncrementalRun(simulation))

    @property
    def _round(self) -> int:
        return max(run.server.round for run in self.runs)

    def _curves(self, whole: bool = False) -> dict[int, list[Any]]:
        """The rows of every seed. Stored ones keep pace with those that train, unless all of them are wanted."""
        stored = {
            seed: rows if whole else rows_until(rows, self._round) for seed, rows in self.stored.items()
        }
        return stored | {seed: run.rows for seed, run in zip(self.seeds, self.runs, strict=True)}

    # ---- Ray Tune's side ---------------------------------------------------------------------------------------

    def step(self) -> dict[str, Any]:
        """Run up to the next report."""
        if self.known is not None:  # it ended after Tune's last snapshot
            return dict(self.known)
        if not self.runs:
            self._begin()
        first = self.runs[0].simulation
        period = self.definition.period if self.definition.scheduler else first.evaluate_every
        step = rounds_per_report(period, first.rounds, self.definition.block.reports)
        coordinators = [run.coordinator for run in self.runs]
        statuses = set() if self.idle else self._advance(period, step)
        if coordinators != [run.coordinator for run in self.runs]:  # a run began again, and has new rows
            self._tell_again()
        return self._result(statuses, step)

    def _advance(self, period: int, step: int) -> set[str]:
        """Run to the next multiple of ``step``; if the scheduler got no value at the last one, only until it can."""
        while True:
            is_owed = (
                self.definition.scheduler is not None and self._round >= step and not self._was_judged(step)
            )
            rounds = period if is_owed else step
            with self.driver.reading():  # traces of devices are read during the rounds
                statuses = {run.advance(rounds - run.server.round % rounds).status for run in self.runs}
            is_over = "diverged" in statuses or "stopped" not in statuses
            if is_over or not is_owed or self._round % step == 0 or self._was_judged(step):
                return statuses

    def _was_judged(self, step: int) -> bool:
        """Return whether there is a value for the scheduler since the last multiple of ``step``."""
        judged = judged_values(self._curves().values(), self.definition, self._round)
        return bool(judged) and judged[-1][0] // step == self._round // step

    def _result(self, statuses: set[str], step: int) -> dict[str, Any]:
        definition, rounds = self.definition, self.runs[0].simulation.rounds
        curves = self._curves(whole=statuses == {"finished"})
        lost = [status_of(curves[seed]) == "diverged" for seed in self.stored]
        diverged = self.idle > 0 or "diverged" in statuses or any(lost)
        self.idle = self.idle + step if diverged else 0
        result = self._means(list(curves.values()), diverged)
        result["round"] = min(rounds, self._round + self.idle)
        over = diverged and not definition.revives  # a population replaces trials that diverged
        result["done"] = over or statuses == {"finished"} or result["round"] >= rounds
        result["status"] = "diverged" if diverged else "finished" if result["done"] else "running"
        result["should_checkpoint"] = self.timer.due
        if definition.scheduler is not None:
            result[JUDGED] = scheduler_values(curves.values(), definition, result["status"], result["round"])
        since = {seed: rows[self.told.get(seed, 0) :] for seed, rows in curves.items()}
        result |= {"rows": json.dumps(since), "whole": self.whole, "history": json.dumps(self.history)}
        result["warnings"] = json.dumps(
            [e.text for run in self.runs for e in run.coordinator.log.events if isinstance(e, Warned)]
        )
        for run in self.runs:
            run.coordinator.log.events.clear()
        self.told, self.whole = {seed: len(rows) for seed, rows in curves.items()}, False
        return result

    def _means(self, curves: list[list[Any]], diverged: bool) -> dict[str, Any]:
        """Mean metrics over seeds, and the objective."""
        last = [rows[-1] for rows in curves]
        columns = [c for c in last[0] if c != "round" and all(c in row for row in last)]
        means = {c: math.fsum(row[c] for row in last) / len(last) for c in columns}
        if diverged:
            return means | {"objective": worst(self.definition)}
        # With Evaluation.every, the last row may lack the clients' metrics.
        self.definition.require_metric(dict.fromkeys(column for row in self.runs[0].rows for column in row))
        return means | {"objective": objective(curves, self.definition)}

    def save(self, checkpoint_dir: str | None = None) -> Any:
        """Write a checkpoint into Ray Tune's folder on the driver's node. Tune itself would need a shared disk."""
        place = self._storage
        if place is None:
            return super().save(checkpoint_dir)
        self._storage = None
        try:
            with self.timer.writing(), tempfile.TemporaryDirectory(prefix="raysim-") as folder:
                saved = super().save(folder)
                place._update_checkpoint_index(saved.metrics)
                self.driver.send(Path(folder), Path(place.checkpoint_fs_path))
        finally:
            self._storage = place
        saved.checkpoint = tune.Checkpoint(place.checkpoint_fs_path, place.storage_filesystem)
        return saved

    def restore(self, checkpoint_path: Any) -> None:
        """Continue from a checkpoint on the driver's node.

        After a kill, Tune's last snapshot may name one that is gone or incomplete. Then the trial continues from its
        newest intact one, or from round 0, with the same results.
        """
        if self._storage is None:
            super().restore(checkpoint_path)
            return
        saved = copy.copy(checkpoint_path)
        # The folder may have moved, and under PBT the checkpoint may be another trial's.
        named = Path(self._storage.experiment_fs_path, *Path(saved.checkpoint.path).parts[-2:])
        others = self.driver.call(glob.glob, f"{glob.escape(str(named.parent))}/checkpoint_*")
        for source in [named, *map(Path, sorted(others, reverse=True))]:
            with tempfile.TemporaryDirectory(prefix="raysim-") as folder:
                try:
                    self.driver.receive(source, Path(folder))
                    saved.checkpoint = tune.Checkpoint.from_directory(folder)
                    super().restore(saved)
                    return
                except (CheckpointError, FileNotFoundError):
                    self.cleanup()

    def save_checkpoint(self, checkpoint_dir: str) -> None:
        """Write the state of all runs with their metrics."""
        root = Path(checkpoint_dir)
        facts = {"history": self.history, "values": self.values, "idle": self.idle}
        facts["rounds"] = [run.server.round for run in self.runs]
        (root / "trial.json").write_text(json.dumps(facts))
        for seed, run in zip(self.seeds, self.runs, strict=False):
            run.save(root / str(seed))

    def load_checkpoint(self, checkpoint: Any) -> None:
        """Continue from a checkpoint with this trial's values, which may differ from those of the checkpoint."""
        root = Path(checkpoint)
        facts = _facts(root)
        if self.known is not None or not all((root / str(seed)).exists() for seed in self.seeds):
            return
        if not self.runs:
            self._begin()
        for seed, run in zip(self.seeds, self.runs, strict=True):
            run.load(root / str(seed))
        rounds = [run.server.round for run in self.runs]
        if facts.get("rounds", rounds) != rounds:  # an upload was cut short
            raise CheckpointError(f"{root} mixes the files of two checkpoints.")
        self.history = facts["history"]
        if facts["values"] != self.values:
            self.history = [*self.history, [self.runs[0].server.round, self.values]]
            facts["idle"] = 0
        self.idle = facts["idle"]
        self._tell_again()


def _facts(root: Path) -> dict[str, Any]:
    """Read the metadata that a trial wrote beside its checkpoints.

    Raises:
        CheckpointError: the file is damaged.
    """
    try:
        facts = parse_json(storage.text(root, "trial.json") or "")
    except (Damaged, ConfigError) as error:
        raise CheckpointError(f"{root}/trial.json cannot be read: {error}.") from None
    if not isinstance(facts.get("history"), list) or not {"values", "idle"} <= set(facts):
        raise CheckpointError(f"{root}/trial.json does not hold what a trial writes.")
    return facts


def identity(point: dict[str, Any]) -> str:
    """Return a trial's identity, which is stable across restarts."""
    trial = point.get("trial", -1)
    return f"{trial}/{point['seeds']}" if trial >= 0 else json.dumps(values_of(point))
