"""FedNova: averaging that corrects for different numbers of local steps."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np
import torch
from torch import Tensor

from raysim.parts import (
    Clients,
    Cohort,
    ConfigError,
    Local,
    NonNegative,
    Optimizer,
    Server,
    Term,
    at_round,
    auto,
    gradient_weights,
    proximal,
)
from raysim.rules.averaging import Weighted, Weighting
from raysim.rules.engine_internals import as_sgd_formula


@dataclass(frozen=True)
class FedNova(Weighted):
    """FedNova, normalised averaging: divides each client's update by its amount of local work before averaging.

    y_i = local training from x;  d_i = (x - y_i) / a_i;  τ_eff = Σ_i p_i a_i (with mu > 0, Σ_i p_i times the steps);
    x ← x - τ_eff Σ_i p_i d_i, or a server step along τ_eff Σ_i p_i d_i.

    In plain averaging, clients with more steps pull the model towards their own optimum (objective inconsistency).

    a_i is the sum of the weights that the local gradients have in (x - y_i) / η, which is the number of steps for plain
    SGD. With momentum ρ, zero at the start of the round, and the proximal term (mu/2) ||y - x||², each local step is
    c ← ρ c + 1 - η mu a;  a ← a + c, or with Nesterov's momentum a ← a + 1 - η mu a + ρ c. Weight decay counts as part
    of the gradient. Under a schedule by step, η is the round's mean learning rate, and a step adds to a in proportion
    to its own.

    With either momentum or a proximal term this equals the authors' code. With both, the code adds its two cases, and
    it counts Nesterov's momentum like the heavy-ball form.

    Paper: Wang, Liu, Liang, Joshi, Poor, Tackling the Objective Inconsistency Problem in Heterogeneous Federated
    Optimization, 2020, https://arxiv.org/abs/2007.07481; the updates as in its authors' code, JYWa/FedNova.

    Args:
        mu: strength of a proximal term (mu/2) ||y - x||² in the clients' loss, at least 0; mu times their learning rate
            must be below 1.
        server: server optimiser on the pseudo-gradient τ_eff Σ_i p_i d_i; None takes the plain step.
        weighting: p_i proportional to the number of "examples", or "uniform".
    """

    restarts_optimizer: ClassVar[bool] = True
    tuned_fields: ClassVar[dict[str, Any]] = {"mu": "log"}
    example_fields = ({}, {"mu": 0.1, "server": {"name": "SGD", "lr": 0.5, "momentum": 0.9}})

    mu: NonNegative = 0.0
    server: Optimizer | None = None
    weighting: Weighting = auto("examples")

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Require SGD, for which a_i is known, with momentum that starts at zero and steps that do not overshoot."""
        sgd = as_sgd_formula(local.optimizer)
        if sgd is None:
            raise ConfigError(
                "FedNova can compute the local work a_i for SGD alone, but Local.optimizer is "
                f"{type(local.optimizer).__name__}. Use SGD(lr, momentum), or Averaging for other optimisers."
            )
        if sgd.momentum and local.keep_state:
            raise ConfigError(
                "FedNova's a_i holds for a momentum that starts at zero in every round, but Local.keep_state is true. "
                "Set keep_state=False, or momentum=0."
            )
        if local.head_steps:
            raise ConfigError(
                "FedNova needs steps of the whole network, but Local.head_steps trains one part at a time. Use "
                "Averaging, or leave head_steps out."
            )
        self._reject_overshooting_lr(at_round(local.optimizer.lr, 0))

    def _reject_overshooting_lr(self, lr: float) -> None:
        """Refuse steps that overshoot the global model."""
        rate = lr * self.mu
        if rate >= 1:
            raise ConfigError(
                f"FedNova.mu times the clients' learning rate must be below 1, got {rate:g}: a step would pass the "
                f"global model. Use mu below {self.mu / rate:g}, or a smaller learning rate."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x and send d_i and a number, a_i or their steps."""
        self._reject_overshooting_lr(clients.lr)  # schedules may increase it
        direction_P, tau = self.cohort_mean(clients, normalised_update, server.x_P, self.mu)
        return server.step(self.server, -tau * direction_P)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' trained models y_i."""
        return cohort.train(server.x_P, term=_proximal_term(self.mu, server.x_P))


def normalised_update(cohort: Cohort, x_P: Tensor, mu: float) -> tuple[Tensor, Tensor]:
    """Each client's -d_i, [C, P], and its contribution to τ_eff, [C, 1]."""
    change_CP = cohort.update(x_P, term=_proximal_term(mu, x_P))
    steps_C, a_C = cohort.steps_C, gradient_weights(cohort, mu)
    column = lambda value_C: torch.from_numpy(value_C.astype(np.float32)).to(change_CP.device).unsqueeze(1)
    change_CP.div_(column(np.where(steps_C > 0, a_C, 1)))  # without steps there is no change to divide
    return change_CP, column(steps_C if mu else a_C)


def _proximal_term(mu: float, x_P: Tensor) -> Term | None:
    return proximal(mu, x_P) if mu else None
