"""Results of a probe of scaling."""

from __future__ import annotations

from dataclasses import dataclass, field

import numpy as np
import pandas as pd

from raysim.optimizers import MaSS
from raysim.simulation import Simulation

from .fits import Fit
from .regimes_config import RegimesConfig
from .theory import Theory

FEW_ROUNDS = 3
"""A target that falls in fewer rounds is placed too coarsely by interpolating between them."""


@dataclass
class Finding:
    """Results of one experiment.

    Args:
        simulation: the experiment.
        shares_N: training examples of each client, for the largest number of clients.
        best: by value, the best step size, its rounds to the target for each seed, and the metrics of those runs.
        edges: by value, "high" or "low" if the best step size is the last one tried on that side.
        trials: number of runs.
        fit: fitted regimes; None if too few values reached the target.
        theory: constants of the training data; None if there is no theory.
        noise: gradient noise scales along one run.
        no_noise: the reason why the noise scales could not be measured.
        partly: for each value at which no step size reached the target with every seed: the step size with the most
            successful seeds, and their number.
        length: tokens in an example; None if the targets are not sequences of tokens.
        shortened: by value, the local steps of a round where the search took fewer than it was given.
    """

    simulation: Simulation
    shares_N: np.ndarray
    best: dict[int, tuple[float, np.ndarray, list[pd.DataFrame]]] = field(default_factory=dict)
    edges: dict[int, str] = field(default_factory=dict)
    trials: int = 0
    fit: Fit | None = None
    theory: Theory | None = None
    noise: np.ndarray = field(default_factory=lambda: np.empty(0))
    no_noise: str = ""
    partly: dict[int, tuple[float, int]] = field(default_factory=dict)
    length: int | None = None
    shortened: dict[int, int] = field(default_factory=dict)

    @property
    def usable_values(self) -> list[int]:
        """The values whose target falls after the first round, within which its place could only be guessed."""
        return sorted(value for value, (_, rounds, _) in self.best.items() if rounds.max() > 1)

    @property
    def cohort(self) -> int:
        """Clients in a round, at the largest number of clients."""
        return self.simulation.cohort_size(len(self.shares_N))


@dataclass
class RegimesResult:
    """Results of all variants.

    Args:
        name: name of the probe.
        block: the ``regimes`` block.
        findings: results by variant.
    """

    name: str
    block: RegimesConfig
    findings: dict[str, Finding] = field(default_factory=dict)

    def sizes(self, found: Finding) -> int:
        """Return the number of critical sizes to fit."""
        two = isinstance(found.simulation.local.optimizer, MaSS) and self.block.along == "batch_size"
        return self.block.sizes or (2 if two else 1)

    def in_tokens(self, found: Finding) -> int | None:
        """Return the tokens in a step of all clients at batch size 1; None if the axis is not one of tokens."""
        return found.length * found.cohort if found.length and self.block.along == "batch_size" else None

    def steps_per_round(self, found: Finding, value: int) -> int:
        """Return the local steps of a round at a value."""
        if self.block.along == "local_steps":
            return value
        if value in found.shortened:
            return found.shortened[value]
        steps = found.simulation.local.steps
        return (self.block.steps_at(value, steps) if self.block.along == "batch_size" else steps) or 0

    def iterations(self, found: Finding, value: int) -> np.ndarray:
        """Return the steps of a client to the target, for each seed."""
        return found.best[value][1] * self.steps_per_round(found, value)

    def cost(self, found: Finding, value: int) -> np.ndarray:
        """Return the cost of the target for each seed: iterations, rounds or simulated seconds."""
        if self.block.cost_column == "sim_seconds":
            return self.sim_seconds(found, value)
        return found.best[value][1] if self.block.cost_column == "rounds" else self.iterations(found, value)

    def sim_seconds(self, found: Finding, value: int) -> np.ndarray:
        """Return the simulated seconds to the target for each seed, interpolated between evaluations."""
        _, rounds, tables = found.best[value]
        return np.array(
            [np.interp(r, t["round"], t["sim_seconds"]) for r, t in zip(rounds, tables, strict=True)]
        )

    def number(self, cost: float) -> str:
        """Format a cost without its unit."""
        return f"{cost:,.0f}" if self.block.cost_column != "sim_seconds" or cost >= 100 else f"{cost:.3g}"

    def amount(self, cost: float) -> str:
        """Format a cost with its unit: "1,200 iterations"."""
        return f"{self.number(cost)} {self.block.unit}"
