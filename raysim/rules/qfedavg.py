"""q-FedAvg: gives clients with a higher loss a larger weight."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import Tensor

from raysim.parts import Clients, Cohort, ConfigError, Local, NonNegative, Positive, Rule, Server, auto
from raysim.rules.averaging import Weighting
from raysim.rules.engine_internals import is_stateful_optimizer, needs_loss, rescale_for_safe_norm

TINY = 1e-10  # added to losses, as in the authors' code, since 0^(q-1) is undefined for q < 1


@dataclass(frozen=True)
class QFedAvg(Rule):
    """q-FedAvg: fair federated learning, which minimises Σ_k p_k F_k^(q+1) / (q+1) for more equal losses.

    w̄_k = local training from w;  Δw_k = L (w - w̄_k);  Δ_k = F_k(w)^q Δw_k;
    h_k = q F_k(w)^(q-1) ||Δw_k||² + L F_k(w)^q;  w ← w - Σ_k p_k Δ_k / Σ_k p_k h_k.

    F_k(w) is the loss on all of the client's training data, before it trains. For clients that take gradient steps of
    size η, L = 1/η. q = 0 is FedAvg. A larger q gives more weight to the clients with the highest loss, and shorter
    steps.

    The paper's Algorithm 2 and the authors' code, litian96/fair_flearn, sample clients in proportion to p_k and then
    take plain sums, as this rule does under the selection ``BySize``. Under uniform sampling, the weights p_k keep the
    paper's objective.

    Paper: Li, Sanjabi, Beirami, Smith, Fair Resource Allocation in Federated Learning, 2020,
    https://arxiv.org/abs/1905.10497

    Args:
        q: weight of fairness, at least 0 (0.1 to 5 in the paper's experiments).
        lipschitz: L, Lipschitz constant of the gradients; None for 1/η with the round's learning rate.
        weighting: p_k proportional to the number of "examples", which is the default, or "uniform".
    """

    stacks: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 0
    example_fields = ({"q": 1.0}, {"q": 0.2, "lipschitz": 5.0})

    q: NonNegative
    lipschitz: Positive | None = None
    weighting: Weighting = auto("examples", formerly="uniform")

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Without ``lipschitz``, require plain gradient steps, for which L = 1/η."""
        optimizer = local.optimizer
        if self.lipschitz is None and (needs_loss(optimizer) or is_stateful_optimizer(optimizer)):
            raise ConfigError(
                "QFedAvg uses L = 1/lr, which holds for plain gradient steps, but Local.optimizer is "
                f"{optimizer}. Use SGD without momentum, or write QFedAvg.lipschitz."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive w and send Δ_k and h_k."""
        combine = clients.sum if self.weighting == "uniform" else clients.mean
        change_P, step_1 = combine(fair_update, server.x_P, self.q, self.lipschitz)
        return server.at(server.x_P + change_P / step_1.clamp(min=torch.finfo(step_1.dtype).tiny))


def fair_update(cohort: Cohort, x_P: Tensor, q: float, lipschitz: float | None) -> tuple[Tensor, Tensor]:
    """Each client's -Δ_k / L, [C, P], and h_k / L, [C, 1]; L cancels in the update."""
    loss_C1 = cohort.loss(x_P).unsqueeze(1) + TINY
    change_CP = cohort.update(x_P)
    _, square_C1, unit_C1 = rescale_for_safe_norm(
        change_CP, squared=True
    )  # ||Δw_k||² / L², in the unit squared
    bent_C1 = square_C1 * unit_C1
    bent_C1 = (bent_C1 / cohort.lr if lipschitz is None else bent_C1 * lipschitz) * unit_C1
    bent_C1.masked_fill_(square_C1 == 0, 0)  # also with a learning rate of 0
    weight_C1 = loss_C1**q
    return change_CP.mul_(weight_C1), q * loss_C1 ** (q - 1) * bent_C1 + weight_C1
