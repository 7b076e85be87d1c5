"""pFedMe: personalisation with Moreau envelopes."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

from torch import Tensor

from raysim.parts import Clients, Cohort, Count, Local, Positive, Rate, Server, at_round, proximal
from raysim.rules.averaging import Weighted, Weighting
from raysim.rules.client_models import personal
from raysim.rules.engine_internals import init_optimizer_state, single_steps
from raysim.rules.local_checks import reject_loss_based_optimizer, require_one_memory, require_short_steps


@dataclass(frozen=True)
class PFedMe(Weighted):
    """pFedMe: the global model x minimises the mean of the clients' Moreau envelopes, min_θ f_i(θ) + (λ/2) ||θ - x||².

    From w_i = θ_i = x, for every batch of the client's local training:
    θ_i ← K steps of the local optimiser on f_i(θ; batch) + (λ/2) ||θ - w_i||²;  w_i ← w_i - η λ (w_i - θ_i).
    Then x ← (1 - β) x + β Σ_i p_i w_i. A client's personal model is its last θ_i.

    ``Local.steps`` or ``epochs`` sets the number of batches, R in the paper. ``Local.optimizer`` trains θ; its lr is
    the "personal learning rate" of the authors' code, CharlieDinh/pFedMe. As in that code, θ_i continues from batch to
    batch. In the paper all clients train in every round, and the server receives the results of some. Here only the
    cohort trains, and other clients keep their θ_i.

    Paper: Dinh, Tran, Nguyen, Personalized Federated Learning with Moreau Envelopes, 2020,
    https://arxiv.org/abs/2006.08848

    Args:
        lam: λ, strength of the pull of θ_i towards w_i, above 0.
        inner_steps: K, steps of θ_i on each batch.
        lr: η, learning rate of w_i, above 0, or a schedule over rounds.
        beta: β, learning rate towards the mean of the w_i, above 0; 1 replaces x by the mean.
        weighting: p_i "uniform" as in the paper, or proportional to the number of "examples" as in the authors' code.
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"lam": "log", "lr": "log", "beta": "log"}
    neutral_values: ClassVar[dict[str, Any]] = {"beta": 1.0}
    personal: ClassVar[bool] = True
    averages: ClassVar[bool] = False
    stacks: ClassVar[bool] = True
    example_fields = ({"lam": 5.0, "inner_steps": 2, "lr": 0.1}, {"beta": 0.5, "weighting": "examples"})

    lam: Positive = 15.0
    inner_steps: Count = 5
    lr: Rate = 0.005
    beta: Positive = 1.0
    weighting: Weighting = "uniform"

    @property
    def gradients_per_step(self) -> int:  # type: ignore[override]  # for most rules a constant of the class
        """One for each inner step."""
        return self.inner_steps

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Refuse optimisers that need the loss or keep state from round to round, and steps that move away from w_i."""
        reject_loss_based_optimizer("PFedMe", local)
        require_one_memory("PFedMe", local)
        require_short_steps("PFedMe", self.lam, local)

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x and send w_i - x."""
        numbers = self.lam, at_round(self.lr, server.round), self.inner_steps
        delta_P = self.cohort_mean(clients, centre_update, server.x_P, *numbers)
        return server.at(server.x_P + self.beta * delta_P)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' local models w_i."""
        numbers = self.lam, at_round(self.lr, server.round), self.inner_steps
        return centre_update(cohort, server.x_P, *numbers).add_(server.x_P)

    def personal_models(self, cohort: Cohort, server: Server) -> Tensor:
        """The personal models θ_i."""
        return personal(cohort, server.x_P)


def centre_update(cohort: Cohort, x_P: Tensor, lam: float, lr: float, inner_steps: int) -> Tensor:
    """Train; returns w_i - x, [C, P]. Clients keep their θ_i."""
    centre_CP = x_P.expand(len(cohort), -1).clone()
    theta_CP = centre_CP.clone()
    state = init_optimizer_state(cohort.step.optimizer, theta_CP)
    for step in single_steps(cohort):
        term = proximal(lam, centre_CP)
        for _ in range(inner_steps):
            step.move(theta_CP, step.gradient(theta_CP, term), state)
        centre_CP[: step.clients].lerp_(theta_CP[: step.clients], step.of(lr * lam))
    personal(cohort, x_P).copy_(theta_CP)
    return centre_CP.sub_(x_P)
