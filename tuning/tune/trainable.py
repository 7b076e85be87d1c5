"""A Ray Tune trial: one configuration with its group of seeds. Each step covers several evaluations."""

from __future__ import annotations

import contextlib
import copy
import glob
import json
import math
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

from ..records import reached

if TYPE_CHECKING:
    from raysim.simulation import Simulation

    from ..definition import SweepDefinition

WORST = 1e30
"""The objective of a run that diverged, since schedulers compare NaN wrongly."""

NOT_VALUES = ("trial", "seeds")


def values_of(point: dict[str, Any]) -> dict[str, Any]:
    """Return the coded values of a trial's configuration."""
    return {path: value for path, value in point.items() if path not in NOT_VALUES}


class SweepTrial(tune.Trainable):
    """A configuration of a sweep.

    ``config["point"]`` has its number (``trial``), the ``seeds`` as text, and the coded values by field. Results have
    ``round``, the metrics (their mean over seeds), ``objective`` (finite, for schedulers) and ``rows``: evaluations by
    seed as JSON, all of them if ``whole``, else those since the last result.
    """

    def setup(
        self,
        config: dict[str, Any],
        definition: SweepDefinition | None = None,
        ended: dict[str, Any] | None = None,
        driver: DriverNode | None = None,
    ) -> None:
        """Store the sweep; experiments are prepared in the first step."""
        assert definition is not None
        local_ray.shield_only_this_process()
        self.driver = driver or DriverNode()
        use(definition.base.placement.threads)
        if definition.block.gpus and not definition.base.placement.actors and torch.cuda.is_available():
            gpu_memory.limit(definition.block.gpus)
        self.definition, self.ended = definition, ended or {}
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
        self.seeds = [int(seed) for seed in str(point["seeds"]).split(",")]
        self.known = self.ended.get(identity(point))
        self.history: list[Any] = [[0, self.values]]
        self.timer = CheckpointTimer(self.definition.base.checkpoint_seconds)
        self.told, self.whole, self.idle = [0] * len(self.seeds), True, 0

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

    # ---- Ray Tune's side ---------------------------------------------------------------------------------------

    def step(self) -> dict[str, Any]:
        """Run up to the next evaluations."""
        if self.known is not None:  # it ended after Tune's last snapshot
            return dict(self.known)
        if not self.runs:
            self._begin()
        first = self.runs[0].simulation
        step = evaluations_per_step(first, self.definition.block.reports) * first.evaluate_every
        statuses = set()
        coordinators = [run.coordinator for run in self.runs]
        if not self.idle:
            with self.driver.reading():  # traces of devices are read during the rounds
                statuses = {run.advance(step - run.server.round % step).status for run in self.runs}
        if coordinators != [run.coordinator for run in self.runs]:  # a run began again, and has new rows
            self.told = [0] * len(self.runs)
            self.whole = True
        return self._result(self.idle > 0 or "diverged" in statuses, statuses == {"finished"}, step)

    def _result(self, diverged: bool, finished: bool, step: int) -> dict[str, Any]:
        rounds = self.runs[0].simulation.rounds
        self.idle = self.idle + step if diverged else 0
        result = self._means(diverged)
        result["round"] = min(rounds, max(run.server.round for run in self.runs) + self.idle)
        over = diverged and not self.definition.revives  # a population replaces trials that diverged
        result["done"] = over or finished or result["round"] >= rounds
        result["status"] = "diverged" if diverged else "finished" if result["done"] else "running"
        result["should_checkpoint"] = self.timer.due
        each = zip(self.seeds, self.runs, self.told, strict=True)
        since = {seed: run.rows[reported:] for seed, run, reported in each}
        result |= {"rows": json.dumps(since), "whole": self.whole, "history": json.dumps(self.history)}
        result["warnings"] = json.dumps(
            [e.text for run in self.runs for e in run.coordinator.log.events if isinstance(e, Warned)]
        )
        for run in self.runs:
            run.coordinator.log.events.clear()
        self.told, self.whole = [len(run.rows) for run in self.runs], False
        return result

    def _means(self, diverged: bool) -> dict[str, Any]:
        """Mean metrics over seeds, and the objective for schedulers."""
        block, mode = self.definition.block, self.definition.mode
        last = [run.rows[-1] for run in self.runs]
        columns = [c for c in last[0] if c != "round" and all(c in row for row in last)]
        means = {c: math.fsum(row[c] for row in last) / len(last) for c in columns}
        if not diverged:
            # With Evaluation.every, the last row may lack the clients' metrics; the first has them.
            self.definition.require_metric(dict.fromkeys([*columns, *self.runs[0].rows[0]]))
        values = [reached(run.rows, block.metric, mode, block.at) for run in self.runs]
        value = math.nan if diverged else math.fsum(values) / len(values)
        worst = WORST if mode == "min" else -WORST
        return means | {"objective": value if math.isfinite(value) else worst}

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
        if self.known is not None or not (root / str(self.seeds[0])).exists():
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
        self.told, self.whole, self.idle = [0] * len(self.seeds), True, facts["idle"]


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


def evaluations_per_step(simulation: Simulation, reports: int) -> int:
    """Return the number of evaluations between two results."""
    evaluations = -(-simulation.rounds // simulation.evaluate_every)
    return max(1, -(-evaluations // reports))
