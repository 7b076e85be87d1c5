"""A Ray Tune trial: one configuration with its group of seeds. Each step covers several evaluations."""

from __future__ import annotations

import contextlib
import json
import math
from pathlib import Path
from typing import TYPE_CHECKING, Any

import torch
from ray import tune

from raysim.core.plugin import ConfigError
from raysim.engine import gpu_memory
from raysim.engine.threads import use
from raysim.report.events import Warned
from raysim.runtime.cluster import placement_groups
from raysim.runtime.incremental import IncrementalRun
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
    ) -> None:
        """Store the sweep; experiments are prepared in the first step."""
        assert definition is not None
        use(definition.base.placement.threads)
        if definition.block.gpus and not definition.base.placement.actors and torch.cuda.is_available():
            gpu_memory.limit(definition.block.gpus)
        self.definition, self.ended = definition, ended or {}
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
        self.told, self.whole, self.idle = [0] * len(self.seeds), True, 0

    def _begin(self) -> None:
        size = (
            len(placement_groups.bundles(self.definition.base.placement))
            if self.definition.base.placement.actors
            else 0
        )
        for i, seed in enumerate(self.seeds):
            simulation = self.definition.simulation(self.values, seed)
            with placement_groups.lent(i * size) if size else contextlib.nullcontext():
                self.runs.append(IncrementalRun(simulation))

    # ---- Ray Tune's side ---------------------------------------------------------------------------------------

    def step(self) -> dict[str, Any]:
        """Run up to the next evaluations."""
        if self.known is not None:  # it ended after Tune's last snapshot
            return self.known
        if not self.runs:
            self._begin()
        first = self.runs[0].simulation
        step = evaluations_per_step(first, self.definition.block.reports) * first.evaluate_every
        statuses = set()
        if not self.idle:
            statuses = {run.advance(step - run.server.round % step).status for run in self.runs}
        return self._result(self.idle > 0 or "diverged" in statuses, statuses == {"finished"}, step)

    def _result(self, diverged: bool, finished: bool, step: int) -> dict[str, Any]:
        rounds = self.runs[0].simulation.rounds
        self.idle = self.idle + step if diverged else 0
        result = self._means(diverged)
        result["round"] = min(rounds, max(run.server.round for run in self.runs) + self.idle)
        over = diverged and not self.definition.revives  # a population replaces trials that diverged
        result["done"] = over or finished or result["round"] >= rounds
        result["status"] = "diverged" if diverged else "finished" if result["done"] else "running"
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
            self.definition.require_metric(columns)
        values = [reached(run.rows, block.metric, mode, block.at) for run in self.runs]
        value = math.nan if diverged else math.fsum(values) / len(values)
        worst = WORST if mode == "min" else -WORST
        return means | {"objective": value if math.isfinite(value) else worst}

    def save_checkpoint(self, checkpoint_dir: str) -> None:
        """Write the state of all runs with their metrics."""
        root = Path(checkpoint_dir)
        facts = {"history": self.history, "values": self.values, "idle": self.idle}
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
