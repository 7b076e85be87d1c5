"""Critical batch sizes by theory, from the constants of least squares or of a network's linearisation."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from torch import nn

from raysim._core.interfaces import Dataset, Optimizer
from raysim._core.losses import SquaredError
from raysim._experiment.simulation import Simulation
from raysim.optimizers.constants import Constants, estimate_constants, tangent_features
from raysim.optimizers.mass import MaSS
from raysim.optimizers.sgd import SGD
from raysim.rules import Averaging
from raysim.selection import Uniform

from .scaling_axis import LIKE_A_BATCH

EXAMPLES = 20_000  # used for least squares
SAMPLE = 256  # examples used for a network
MEMORY = 1 << 30  # maximum bytes of tangent features
CUTOFF = 1e-3  # fraction of a network's largest curvature; smaller ones depend on the sample
EXACT = 1e-6  # share of the targets' squares that rounding leaves after an exact fit


@dataclass(frozen=True)
class TheoryConstants:
    """Constants of the training data, in units of an experiment's axis.

    Args:
        constants: L, L1, μ and κ̃.
        exact: the experiment is least squares, as in the theory; otherwise the constants belong to the linearisation of
            the network at its initial parameters, on a sample, with squared loss.
        batch: examples of a step for each unit of the axis.
    """

    constants: Constants
    exact: bool
    batch: float = 1.0

    def critical(self, optimizer: Optimizer) -> tuple[float, ...]:
        """Return m1* and m2* for MaSS, or m* = L1/L for other optimisers, in units of the axis."""
        c = self.constants
        sizes = c.critical_sizes() if isinstance(optimizer, MaSS) else (c.L1 / c.L,)
        return tuple(max(1.0, 1 + (size - 1) / self.batch) for size in sizes)

    def mass(self, value: float, like: MaSS) -> MaSS:
        """Return MaSS with the best coefficients for a value of the axis, and the weight decay of ``like``."""
        best = self.constants.mass(value * self.batch)
        return MaSS(lr=best.lr, alpha=best.alpha, kappa=best.kappa, weight_decay=like.weight_decay)

    def lr(self, value: float) -> float:
        """Return 1 / L_m, the learning rate in the bounds for SGD and MaSS."""
        return 1 / self.constants.at(value * self.batch)[0]


def theory(simulation: Simulation, along: str) -> TheoryConstants | None:
    """Return the constants of an experiment's training inputs; None if the theory does not cover it.

    Args:
        simulation: the experiment.
        along: "batch_size"; "cohort", or "clients" of which a fixed share takes part, if each takes a single step a
            round. With several local steps, a round is not a step on a batch.
    """
    if along not in LIKE_A_BATCH or not _is_covered_by_theory(simulation):
        return None
    data, shards = simulation.load()
    batch = _examples_per_axis_unit(simulation, along, shards.number)
    if batch is None:
        return None
    constants = _compute_data_constants(simulation.initial_model(data), data)
    return None if constants is None else TheoryConstants(constants[0], constants[1], batch)


def _is_covered_by_theory(simulation: Simulation) -> bool:
    """Return True if training matches the theory: plain SGD or MaSS on the loss, with unchanged updates."""
    optimizer, rule = simulation.local.optimizer, simulation.rule
    plain = isinstance(optimizer, MaSS) or (isinstance(optimizer, SGD) and optimizer.momentum == 0)
    decay = getattr(optimizer, "weight_decay", 0)
    averages = isinstance(rule, Averaging) and rule.server is None
    changed = simulation.uplink or simulation.downlink or simulation.local.objective
    changed = changed or simulation.local.clip_norm or simulation.local.layers
    changed = changed or type(simulation.selection) is not Uniform
    return plain and decay == 0 and averages and not changed


def _examples_per_axis_unit(simulation: Simulation, along: str, clients: int) -> float | None:
    """Examples of a step for each unit of the axis; None if a round is not a step on a batch."""
    local = simulation.local
    if along == "batch_size":
        cohort = simulation.cohort_size(clients)
        return float(cohort) if local.steps == 1 or cohort == 1 else None
    if along == "cohort":
        return local.examples_per_step if local.steps == 1 else None
    if (
        along == "clients"
        and local.steps == 1
        and local.examples_per_step
        and not isinstance(simulation.cohort, int)
    ):
        return local.examples_per_step * (simulation.cohort or 1.0)
    return None


def _compute_data_constants(module: nn.Module, data: Dataset) -> tuple[Constants, bool] | None:
    """Constants of the inputs for a linear model with squared loss, else of a sample's tangent features."""
    x = data.x_train
    if not np.issubdtype(x.dtype, np.floating):
        return None
    layers = [layer for layer in module.modules() if next(layer.parameters(recurse=False), None) is not None]
    if len(layers) == 1 and isinstance(layers[0], nn.Linear) and isinstance(data.loss, SquaredError):
        rows = x[:EXAMPLES].reshape(min(len(x), EXAMPLES), -1)
        if layers[0].bias is not None:
            rows = np.hstack([rows, np.ones_like(rows[:, :1])])
        exact = _can_interpolate_targets(rows, data.y_train[: len(rows)].reshape(len(rows), -1))
        return (estimate_constants(rows), True) if exact else None
    parameters = sum(p.numel() for p in module.parameters() if p.requires_grad)
    sample = min(SAMPLE, len(x), MEMORY // (8 * data.outputs * parameters))
    if sample < 16:
        return None
    every = len(x) // sample
    return estimate_constants(tangent_features(module, x[::every][:sample], chunk=16), CUTOFF), False


def _can_interpolate_targets(rows: np.ndarray, y: np.ndarray) -> bool:
    """Return whether a linear model fits all targets, which SGD with a fixed learning rate needs to converge."""
    rows, y = rows.astype(np.float64), y.astype(np.float64)
    residual = y - rows @ np.linalg.lstsq(rows, y)[0]
    return bool(np.square(residual).sum() <= EXACT * np.square(y).sum())
