"""The difference between gradients at the clients' models and at their mean."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.cohort import Cohort
from raysim._core.common.safe_norms import norms
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.evaluation.probe_interface import Probe
from raysim._exchange.rule import Rule
from raysim.probes.replay import (
    cohort_mean,
    divide_or_nan,
    finite,
    models,
    rule_and_server_as_shared,
    squared_distance,
)

if TYPE_CHECKING:
    from pandas import DataFrame

NEAR = 10 * torch.finfo(torch.float32).eps
"""Distance from W̄, relative to ||W̄||, that may be only rounding."""


class SemiLipschitz(NamedTuple):
    """Constants of D² = a Δ + b L.

    Args:
        a: factor of the drift, the usual smoothness.
        b: factor of the loss, due to the kinks of ReLU.
        residual: norm of the fit's residual relative to the norm of D² over the rounds.
    """

    a: float
    b: float
    residual: float


@dataclass(frozen=True)
class GradientDeviation(Probe):
    """Gradient deviation right before averaging: D_i = ||∇L_i(W_i) - ∇L_i(W̄)||, deviation = (1/n) Σ_i D_i.

    W_i is client i's model after local training in this round, W̄ = (1/n) Σ_i W_i, and L_i the full local loss; sums
    are over the round's cohort. The theory bounds D² by a Δ + b L(W̄) for a ReLU network near its initialisation, so
    deviations vanish with the loss. ``fit`` estimates a and b from a run.

    Metrics: ``deviation``; ``deviation_squared`` = (1/n) Σ D_i²; ``deviation_relative`` = deviation / ((1/n) Σ
    ||∇L_i(W̄)||); ``drift`` Δ = (1/n) Σ ||W_i - W̄||²; ``lipschitz`` = mean of D_i / ||W_i - W̄|| over the clients
    whose model differs from W̄ by more than rounding; ``deviation_loss`` L(W̄) = (1/n) Σ L_i(W̄). Divisions by 0 are
    omitted.

    Paper: Deng, Kamani, Mahdavi, Local SGD Optimizes Overparameterized Neural Networks in Polynomial Time, 2022,
    https://arxiv.org/abs/2107.10868 (the deviation; the form of the bound is quoted from memory, its constants depend
    on width and depth).
    """

    def measure(self, clients: Clients, rule: Rule, server: Server) -> dict[str, float]:
        """Compute the mean model, then every client's gradients; both repeat the local training."""
        replay = rule_and_server_as_shared(rule, server)
        mean_P = cohort_mean(clients, models, *replay)
        means = cohort_mean(clients, _deviations, mean_P, *replay).tolist()
        deviation, squared, norm, drift, lipschitz, moved, loss = means
        return finite(
            {
                "deviation": deviation,
                "deviation_squared": squared,
                "deviation_relative": divide_or_nan(deviation, norm),
                "drift": drift,
                "lipschitz": divide_or_nan(lipschitz, moved),
                "deviation_loss": loss,
            }
        )

    @staticmethod
    def fit(metrics: DataFrame) -> SemiLipschitz:
        """Fit D² = a Δ + b L with a, b ≥ 0 to the rounds of a run by non-negative least squares.

        D² is the clients' mean of squares: the bound holds for each client, hence for the mean. All rounds have equal
        weight, so the first ones, where D is largest, dominate; pass some of the rounds to study others.

        Args:
            metrics: ``Result.metrics`` of a run with this probe; rounds without its numbers are skipped.

        Raises:
            ConfigError: fewer than two rounds have the numbers.
        """
        from scipy.optimize import nnls  # imported late, because it takes half a second

        columns = ["drift", "deviation_loss", "deviation_squared"]
        table = metrics.reindex(columns=columns).to_numpy(np.float64)
        table = table[np.isfinite(table).all(1)]
        if len(table) < 2:
            raise ConfigError(
                f"Fitting two constants needs at least 2 rounds with {', '.join(columns)}, got {len(table)}. "
                "Pass the metrics of a run with probes=(GradientDeviation(),)."
            )
        size = np.abs(table).max(0)
        size[size == 0] = 1
        # Scale the columns, because the drift may be millions of times smaller than the loss:
        scaled = table / size
        (a, b), left = nnls(scaled[:, :2], scaled[:, 2])
        a, b = size[2] * a / size[0], size[2] * b / size[1]
        return SemiLipschitz(float(a), float(b), float(left / (np.linalg.norm(scaled[:, 2]) or 1.0)))


def _deviations(cohort: Cohort, mean_P: Tensor, *replay: Any) -> Tensor:
    """Return D, D², ||∇L(W̄)||, ||W - W̄||², D / ||W - W̄||, whether W differs from W̄, and L(W̄): [C, 7]."""
    model_CP = models(cohort, *replay)
    trained_P = cohort.trained(mean_P)
    distance_C = squared_distance(cohort.trained(model_CP), trained_P)
    grad_CP, mean_grad_CP = (cohort.gradient(at, augment=False) for at in (model_CP, mean_P))
    deviation_C = norms(grad_CP.sub_(mean_grad_CP))
    differs_C = (distance_C.sqrt() > NEAR * trained_P.norm()).to(distance_C)
    lipschitz_C = differs_C * deviation_C / (distance_C.sqrt() + (1 - differs_C))
    return torch.stack(
        [
            deviation_C,
            deviation_C.square(),
            norms(mean_grad_CP),
            distance_C,
            lipschitz_C,
            differs_C,
            cohort.loss(mean_P),
        ],
        dim=1,
    )
