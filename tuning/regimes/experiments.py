"""The experiments that a probe runs: at a value of its axis, with some settings."""

from __future__ import annotations

import dataclasses
from typing import Any

from raysim.optimizers.mass import MaSS
from raysim.privacy.planned import plans_noise
from raysim.simulation import Simulation
from raysim.stopping import Stop
from raysim.study import budgets

from ..field_spaces import with_changes
from .axis import at_value
from .regimes_config import (
    RegimesConfig,
    server_optimizer,
    with_clients,
)
from .result import Finding
from .theory import Theory
from .trials import Point


class Experiments:
    """Makes the experiments of a probe.

    Args:
        block: the ``regimes`` block.
        is_on_grid: only the learning rate is searched for. Those runs go on beyond the target, as stored ones did.
    """

    def __init__(self, block: RegimesConfig, is_on_grid: bool) -> None:
        self.block, self._is_on_grid = block, is_on_grid

    def make(self, found: Finding, value: float, point: Point, seed: int, rounds: int) -> Simulation:
        """Return the experiment at a value with some settings. It has so many rounds at most, if these are free."""
        block = self.block
        if plans_noise(found.simulation):  # a shorter run would get less noise
            rounds = block.max_rounds
        if self._is_on_grid:
            return self.on_grid(found, value, next(iter(point.values())), seed, rounds)
        experiment = at_value(found.simulation, block.axis, value)
        changes: dict[str, Any] = (
            {"seed": seed} if block.axis == "rounds" else {"seed": seed, "rounds": rounds}
        )
        if block.examples_per_round:
            changes["local.steps"] = block.steps_at(value, experiment.local.steps)
        optimizer = experiment.local.optimizer
        if isinstance(optimizer, MaSS) and found.theory is not None and self._by_theory(found.theory):
            changes["local.optimizer"] = found.theory.mass(value, optimizer)
        settings = {path: found.spaces[path].decode_value(coded) for path, coded in point.items()}
        experiment = with_changes(experiment.replaced(changes), settings)
        return budgets.within(experiment.replaced(stop=self.stop_at_target(experiment)), block.budget)

    def stop_at_target(self, experiment: Simulation) -> tuple[Stop, ...]:
        """Return the stop rules of an experiment, and one for the target."""
        block = self.block
        if block.target is None:
            return experiment.stop
        stop = Stop(target={block.metric: block.target}, mode=block.mode)
        return experiment.stop if stop in experiment.stop else (*experiment.stop, stop)

    def on_grid(self, found: Finding, value: float, lr: float, seed: int, rounds: int) -> Simulation:
        """Return the experiment of ``at``, with shorter rounds if the search has chosen them."""
        experiment = self.at(found.simulation, found.theory, value, lr, seed, rounds)
        steps = found.shortened.get(value)
        return experiment if steps is None else experiment.replaced({"local.steps": steps})

    def at(
        self, simulation: Simulation, known: Theory | None, value: float, lr: float, seed: int, rounds: int
    ) -> Simulation:
        """Return the experiment at one value of the axis, with one learning rate."""
        block, local = self.block, simulation.local
        optimizer = local.optimizer
        if isinstance(optimizer, MaSS) and known is not None and self._by_theory(known):
            optimizer = known.mass(value, optimizer)
        steps, batch = local.steps, local.batch_size
        if block.axis == "batch_size":
            batch, steps = int(value), self.block.steps_at(value, steps)
        elif block.axis == "local_steps":
            steps = int(value)
        else:
            simulation = with_clients(simulation, int(value))
        if server_optimizer(block, simulation):
            simulation = simulation.replaced({"rule.server.lr": lr})
        else:
            optimizer = dataclasses.replace(optimizer, lr=lr)  # type: ignore[type-var]
        local = dataclasses.replace(local, optimizer=optimizer, steps=steps, batch_size=batch)
        return simulation.replaced(local=local, seed=seed, rounds=rounds)

    def _by_theory(self, known: Theory) -> bool:
        return self.block.momentum == "theory" or (self.block.momentum is None and known.exact)
