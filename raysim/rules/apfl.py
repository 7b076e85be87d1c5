"""APFL: each client mixes the global model with a personal one."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

import torch
from torch import Tensor

from raysim.parts import Clients, Cohort, Local, Optimizer, Probability, Server, auto
from raysim.rules.averaging import Weighted, Weighting
from raysim.rules.client_models import personal
from raysim.rules.engine_internals import init_optimizer_state, single_steps
from raysim.rules.local_checks import reject_loss_based_optimizer, require_one_memory


@dataclass(frozen=True)
class APFL(Weighted):
    """APFL, adaptive personalised federated learning: client i uses the mixture v̄_i = α_i v_i + (1 - α_i) w.

    The global model w is trained as in FedAvg. In every local step client i updates, starting from w_i = w,
    w_i ← w_i - η ∇f_i(w_i)  and  v_i ← v_i - η α_i ∇f_i(v̄_i),
    with v̄_i mixed from v_i and w_i, and both gradients computed before either model moves. Then
    w ← w + Σ_i p_i (w_i - w), or a server step along that sum. Both models take steps of the local optimiser.

    With ``adaptive``, α_i ← α_i - η <∇f_i(v̄_i), v_i - w_i>, clipped to [0, 1], once in a round on its first batch.
    This follows the authors' code (MLOPTPSU/FedTorch), except that the code also adds 0.02 α_i to this gradient and
    computes ∇f_i(v̄_i) after w_i has moved.

    Between rounds v̄_i uses the server's current w. v_i starts as the first w that the client receives.

    Paper: Deng, Kamani, Mahdavi, Adaptive Personalized Federated Learning, 2020, https://arxiv.org/abs/2003.13461

    Args:
        alpha: α, weight of the personal model in the mixture, in [0, 1]; the initial value with ``adaptive``.
        adaptive: learn an α_i for each client.
        server: server optimiser on the pseudo-gradient of w; None averages.
        weighting: p_i "uniform" as in the paper, or proportional to the number of "examples".
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"alpha": "linear"}
    personal: ClassVar[bool] = True
    gradients_per_step: ClassVar[int] = 2
    averages: ClassVar[bool] = False
    stacks: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 2  # v_i and α_i
    example_fields = ({}, {"alpha": 0.3, "adaptive": True})

    alpha: Probability = 0.5
    adaptive: bool = False
    server: Optimizer | None = None
    weighting: Weighting = auto("uniform", formerly="examples")

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Refuse optimisers that need the loss, or keep state for one model only."""
        reject_loss_based_optimizer("APFL", local)
        require_one_memory("APFL", local)

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive w and send its change; v_i and α_i stay with them."""
        delta_P = self.cohort_mean(clients, mixed_update, server.x_P, self.alpha, self.adaptive)
        return server.step(self.server, -delta_P)

    def personal_models(self, cohort: Cohort, server: Server) -> Tensor:
        """The mixtures v̄_i."""
        share_C1 = shares(cohort, server.x_P, self.alpha)
        return torch.lerp(server.x_P, personal(cohort, server.x_P), share_C1)


def shares(cohort: Cohort, x_P: Tensor, alpha: float | Tensor) -> Tensor:
    """Each client's α_i, [C, 1], which starts as ``alpha``."""
    return cohort.state.rows("share", torch.as_tensor(alpha).to(x_P).reshape(-1, 1))


def mixed_update(cohort: Cohort, x_P: Tensor, alpha: float, adaptive: bool) -> Tensor:
    """Train both models; returns w_i - w, [C, P]."""
    v_CP, alpha_C1 = personal(cohort, x_P), shares(cohort, x_P, alpha)
    w_CP = x_P.expand(len(cohort), -1).clone()
    of_w, of_v = (
        init_optimizer_state(cohort.step.optimizer, w_CP),
        init_optimizer_state(cohort.step.optimizer, v_CP),
    )
    if adaptive:
        cohort.require_one_step_size()
    for step in single_steps(cohort):
        apart_CP = v_CP - w_CP
        mixed_CP = torch.addcmul(w_CP, apart_CP, alpha_C1)
        step.move(w_CP, step.gradient(w_CP), of_w)
        grad_CP = step.gradient(mixed_CP)
        slope_C1 = (grad_CP * apart_CP[: step.clients]).sum(1, keepdim=True)
        step.move(v_CP, grad_CP.mul_(alpha_C1[: step.clients]), of_v)
        if adaptive and step.number == 0:
            alpha_C1[: step.clients].sub_(step.lr * slope_C1).clamp_(0, 1)
    return w_CP.sub_(x_P)
