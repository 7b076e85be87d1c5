"""The disagreement of the clients' gradients at the global model."""

from __future__ import annotations

import math
from dataclasses import dataclass

from torch import Tensor

from raysim._clients.cohort import Cohort
from raysim._core.common.safe_norms import rescale_for_safe_norm
from raysim._core.server_state import Server
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.evaluation.probe_interface import Probe
from raysim._exchange.rule import Rule
from raysim.probes.replay import cohort_mean, divide_or_nan, finite, squared_distance, squared_norm

LEAST = 1e-34  # a smaller mean of squares has lost digits in float32
CANCELLED = 1e-2
"""Below this share of the mean ||∇f_i||², V is measured directly, because the difference lost two of seven digits."""


@dataclass(frozen=True)
class GradientVariance(Probe):
    """Dissimilarity of the clients' gradients: V(x) = (1/n) Σ_i ||∇f_i(x) - ∇f(x)||², and their alignment.

    x is the global model before the round, ∇f_i the gradient of client i's full local loss, and ∇f = (1/n) Σ_i ∇f_i
    over the round's cohort. Alignment is the mean cosine between two clients' gradients, (||Σ_i u_i||² - m) / (m (m -
    1)), over the m clients with a non-zero gradient ∇f_i = ||∇f_i|| u_i.

    Metrics: ``gradient_variance`` = V; ``gradient_variance_relative`` = V / ||∇f||², omitted if ∇f = 0 or gradients
    are below 1e-17; ``gradient_cosine``, omitted if m < 2.

    Paper: Koloskova, Loizou, Boreiri, Jaggi, Stich, A Unified Theory of Decentralized SGD with Changing Topology and
    Local Updates, 2020, https://arxiv.org/abs/2003.10422 (V, the heterogeneity in their bounds); Yin, Pananjady, Lam,
    Papailiopoulos, Ramchandran, Bartlett, Gradient Diversity: a Key Ingredient for Scalable Distributed Learning,
    2018, https://arxiv.org/abs/1706.05699 (sums of squares against the square of the sum).
    """

    def measure(self, clients: Clients, rule: Rule, server: Server) -> dict[str, float]:
        """Compute V = (1/n) Σ ||∇f_i||² - ||∇f||², or the distances themselves if that difference cancels."""
        grad_P, unit_P, square, share = cohort_mean(clients, _sums, server.x_P)
        norm = squared_norm(grad_P)
        variance = square.item() - norm
        if variance < CANCELLED * square.item():
            variance = cohort_mean(clients, _distance, server.x_P, grad_P).item()
        return finite(
            {
                "gradient_variance": variance,
                "gradient_variance_relative": divide_or_nan(variance, norm)
                if square.item() > LEAST
                else math.nan,
                "gradient_cosine": _mean_pairwise_cosine(clients.number, unit_P, share.item()),
            }
        )


def _mean_pairwise_cosine(number: int, unit_P: Tensor, share: float) -> float:
    """Return the mean pairwise cosine from the mean of the unit gradients and the share of clients that have one."""
    some = round(number * share) if math.isfinite(share) else 0
    if some < 2:
        return math.nan
    return min(1.0, (number**2 * squared_norm(unit_P) - some) / (some * (some - 1)))


def _sums(cohort: Cohort, x_P: Tensor) -> tuple[Tensor, ...]:
    grad_CP = cohort.gradient(x_P, augment=False)
    measured = rescale_for_safe_norm(grad_CP)
    some_C1 = (measured.size != 0).to(grad_CP)
    return grad_CP, measured.rows / measured.divisor, (measured.size * measured.unit).square(), some_C1


def _distance(cohort: Cohort, x_P: Tensor, mean_P: Tensor) -> Tensor:
    return squared_distance(cohort.gradient(x_P, augment=False), mean_P).unsqueeze(1)
