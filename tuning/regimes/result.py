"""The results of a search of regimes, for each variant and as a whole."""

from __future__ import annotations

from dataclasses import dataclass, field

import numpy as np
import pandas as pd

from raysim._experiment.simulation import Simulation
from raysim.optimizers import MaSS

from ..search.spaces import Space
from .critical_size_fits import CriticalSizeFit
from .predict_from_scaling_laws import ValidatedScalingLaws
from .regimes_config import RegimesConfig
from .theoretical_critical_batch import TheoryConstants
from .trial_measurements import Point, Trial, TrialScorer

FEW_ROUNDS = 3
"""A target that falls in fewer rounds is placed too coarsely by interpolating between them."""


@dataclass
class Finding:
    """Results of one experiment.

    Args:
        simulation: the experiment.
        shares_N: training examples of each client, for the largest number of clients.
        best: by value, the best learning rate, its rounds to the target for each seed, and the metrics of those runs.
        edges: by value, "high" or "low" if the best learning rate is the last one tried on that side.
        trials: number of runs.
        fit: fitted regimes; None if too few values reached the target.
        theory: constants of the training data; None if there is no theory.
        noise: gradient noise scales along one run.
        no_noise: the reason why the noise scales could not be measured.
        partly: for each value at which no learning rate reached the target with every seed: the learning rate with the
            most successful seeds, and their number.
        length: tokens in an example; None if the targets are not sequences of tokens.
        shortened: by value, the local steps of a round where the search took fewer than it was given.
        spaces: the tuned hyper-parameters, with the ranges in which the search began.
        tried: by value, all trials with the best first. Each has its ``point``, and ``scores`` for each seed.
        laws: the laws of the best settings and their test; None if there are too few values, or none were needed.
        client_updates: the work of all runs, in client updates.
        has_optimum: whether the data are a generated problem with a known minimiser.
        tuning: the search on validation examples that chose the settings; None if it is this one. The first of
            ``tried`` is then the new run, and the others are that search's.
        remarks: sentences on what the results depend on.
        errors: those of the runs that have failed, which count as runs without a result.
    """

    simulation: Simulation
    shares_N: np.ndarray
    best: dict[float, tuple[float, np.ndarray, list[pd.DataFrame]]] = field(default_factory=dict)
    edges: dict[float, str] = field(default_factory=dict)
    trials: int = 0
    fit: CriticalSizeFit | None = None
    theory: TheoryConstants | None = None
    noise: np.ndarray = field(default_factory=lambda: np.empty(0))
    no_noise: str = ""
    partly: dict[float, tuple[float, int]] = field(default_factory=dict)
    length: int | None = None
    shortened: dict[float, int] = field(default_factory=dict)
    spaces: dict[str, Space] = field(default_factory=dict)
    tried: dict[float, list[Trial]] = field(default_factory=dict)
    laws: ValidatedScalingLaws | None = None
    client_updates: int = 0
    has_optimum: bool = False
    tuning: Finding | None = None
    remarks: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    @property
    def chosen(self) -> Finding:
        """The finding whose trials have chosen the settings."""
        return self.tuning or self

    @property
    def usable_values(self) -> list[float]:
        """The values whose target falls after the first round, within which its place could only be guessed."""
        return sorted(value for value, (_, rounds, _) in self.best.items() if rounds.max() > 1)

    def settings(self, value: float) -> Point:
        """Return the best settings at a value, by field."""
        return self.tried[value][0].point

    @property
    def cohort(self) -> int:
        """Clients in a round, at the largest number of clients."""
        return self.simulation.cohort_size(len(self.shares_N))


@dataclass
class RegimesResult:
    """Results of all variants.

    Args:
        name: name of the search.
        block: the ``regimes`` block.
        findings: results by variant.
        on_grid: whether the learning rate alone was searched for, on the grid ``steps``.
    """

    name: str
    block: RegimesConfig
    findings: dict[str, Finding] = field(default_factory=dict)
    on_grid: bool = True

    def sizes(self, found: Finding) -> int:
        """Return the number of critical sizes to fit."""
        two = isinstance(found.simulation.local.optimizer, MaSS) and self.block.axis == "batch_size"
        return self.block.sizes or (2 if two else 1)

    def tokens_per_batch_unit(self, found: Finding) -> int | None:
        """Return the tokens in a step of all clients at batch size 1; None if the axis is not one of tokens."""
        return found.length * found.cohort if found.length and self.block.axis == "batch_size" else None

    def steps_per_round(self, found: Finding, value: float) -> int:
        """Return the local steps of a round at a value."""
        if self.block.axis == "local_steps":
            return int(value)
        if value in found.shortened:
            return found.shortened[value]
        steps = found.simulation.local.steps
        if value in found.tried and "local.steps" in found.spaces:
            return found.settings(value)["local.steps"]
        return (
            self.block.local_steps_for_batch(value, steps) if self.block.axis == "batch_size" else steps
        ) or 0

    def iterations(self, found: Finding, value: float) -> np.ndarray:
        """Return the steps of a client to the target, for each seed; NaN if clients differ in them."""
        return found.best[value][1] * (self.steps_per_round(found, value) or np.nan)

    def cost(self, found: Finding, value: float) -> np.ndarray:
        """Return the cost of the target for each seed, or the metric at the budget."""
        return np.array(
            [TrialScorer(self.block).score_to_display_value(score) for score in found.tried[value][0].scores]
        )

    def sim_seconds(self, found: Finding, value: float) -> np.ndarray:
        """Return the simulated seconds to the target for each seed, interpolated between evaluations."""
        _, rounds, tables = found.best[value]
        return np.array(
            [np.interp(r, t["round"], t["sim_seconds"]) for r, t in zip(rounds, tables, strict=True)]
        )
