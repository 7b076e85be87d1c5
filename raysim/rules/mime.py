"""MIME-lite: clients use the server's momentum, which is constant during a round."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

import torch
from torch import Tensor

from raysim.parts import (
    BelowOne,
    Clients,
    Cohort,
    ConfigError,
    Local,
    Rate,
    Server,
    Term,
    at_round,
    auto,
    correction,
)
from raysim.rules.averaging import Weighted, Weighting
from raysim.rules.engine_internals import as_sgd_formula, row_arithmetic


@dataclass(frozen=True)
class MimeLite(Weighted):
    """MIME-lite with momentum SGD: clients step with the server's momentum, like centralised training.

    Local steps y_i ← y_i - η ((1-β) g_i(y_i) + β m) from x, with the server's m;
    x ← x - η_s Σ_i w_i (x - y_i);  m ← (1-β) Σ_i w_i ∇f_i(x) + β m, zero at first, with full gradients at the old x.

    The round is that of fedjax's mime_lite. The momentum is a running mean, as in the paper. fedjax uses optax's form,
    m ← g + β m with steps along g + β m, which is the same with a learning rate of (1-β) η.

    η is the learning rate of ``Local.optimizer``, which must be SGD without momentum. Its weight decay affects the
    clients' steps, but not m. MIME's correction of every gradient, g_i(y) - g_i(x) + Σ_i w_i ∇f_i(x) on the same batch,
    is not part of MIME-lite.

    Paper: Karimireddy, Jaggi, Kale, Mohri, Reddi, Stich, Suresh, Breaking the Centralized Barrier for Cross-Device
    Federated Learning, 2021 (first as: Mime: Mimicking Centralized Stochastic Algorithms in Federated Learning, 2020),
    https://arxiv.org/abs/2008.03606.

    Args:
        momentum: β, decay of m, in [0, 1).
        lr: η_s, the server's learning rate, above 0, or a schedule over rounds.
        weighting: w_i proportional to the number of "examples" (as in fedjax), or "uniform".
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"lr": "log", "momentum": "complement"}
    neutral_values: ClassVar[dict[str, Any]] = {"lr": 1.0}
    stacks: ClassVar[bool] = True
    rows_sent: ClassVar[int] = 2
    kept_rows: ClassVar[int] = 0

    momentum: BelowOne = 0.9
    lr: Rate = 1.0
    weighting: Weighting = auto("examples")

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Require SGD without momentum, since clients use the server's."""
        sgd = as_sgd_formula(local.optimizer)
        if sgd is None or sgd.momentum:
            raise ConfigError(
                "MimeLite's clients step with the server's momentum on plain SGD, but Local.optimizer is "
                f"{local.optimizer}. Use SGD(lr) without momentum as Local.optimizer, and set MimeLite.momentum "
                "instead."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x and m, and send their update and their gradient at x."""
        beta, m_P = self.momentum, server_momentum(server)
        change_P, gradient_P = self.cohort_mean(clients, mimic, server.x_P, m_P, beta)
        x_P = server.x_P + at_round(self.lr, server.round) * change_P
        return server.at(x_P, momentum=(1 - beta) * gradient_P + beta * m_P)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' trained models y_i."""
        beta = self.momentum
        return cohort.train(
            server.x_P, term=_momentum_gradient_term(server_momentum(server), beta), lr=(1 - beta) * cohort.lr
        )


def server_momentum(server: Server) -> Tensor:
    """The server's momentum m, which is constant during the round."""
    return server.state.get("momentum", torch.zeros_like(server.x_P))


def mimic(cohort: Cohort, x_P: Tensor, m_P: Tensor, beta: float) -> tuple[Tensor, Tensor]:
    """Return each client's local update and its full gradient at x, both [C, P]."""
    if cohort.layers and not row_arithmetic.is_zero(beta):
        raise ConfigError(
            "Simulation.keep leaves layers with the clients, which the server's momentum does not reach: they would "
            "learn with a learning rate of (1 - momentum) lr. Use MimeLite.momentum=0 or Averaging, or leave keep out."
        )
    gradient_CP = cohort.gradient(x_P)
    return cohort.update(x_P, term=_momentum_gradient_term(m_P, beta), lr=(1 - beta) * cohort.lr), gradient_CP


def _momentum_gradient_term(m_P: Tensor, beta: float) -> Term | None:
    """The constant β/(1-β) m to add to gradients: (1-β) g + β m = (1-β) (g + β/(1-β) m)."""
    return correction(m_P * (beta / (1 - beta))) if not row_arithmetic.is_zero(beta) else None
