"""FedRoD: a global model with a loss that balances the labels, and a personal head on top of it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

import torch
from torch import Tensor

from raysim.parts import (
    Clients,
    Cohort,
    ConfigError,
    Each,
    Local,
    Net,
    NonNegative,
    Optimizer,
    Server,
    auto,
    loss,
)
from raysim.rules.averaging import Weighted, Weighting
from raysim.rules.engine_internals import init_optimizer_state, single_steps
from raysim.rules.label_shifts import logit_shifted_loss
from raysim.rules.local_checks import reject_loss_based_optimizer, require_one_memory

ABSENT = 1e-30  # the count of a label that a client lacks, since some losses need finite logits


@dataclass(frozen=True)
class FedRoD(Weighted):
    """FedRoD: a global model with a loss that balances the labels, and a personal linear head on top of it.

    With features z, shared logits g, and the client's number n_k of examples with label k, each local step moves
    the global model along the gradient of loss(g + γ log n, y), and the personal head h_i alone along that of
    loss(g + h_i(z), y). The server averages the global model. A client predicts g + h_i(z) with the global model.

    These are the steps of PFLlib's implementation, but h_i starts at zero, so that a new client uses the global model.
    With γ = 0, or equally many examples of each label, the global model is that of ``Averaging``.

    The g are logits, also if the network ends with a softmax, or has one output for two classes. The paper
    has no label smoothing: in the global model's loss, it gives each other label a share in proportion to n_k^γ. A loss
    that pulls each score to a target, such as a squared error, is refused.

    Paper: Chen, Chao, On Bridging Generic and Personalized Federated Learning for Image Classification, 2022,
    https://arxiv.org/abs/2107.00778

    Args:
        gamma: γ, strength of the balancing, at least 0.
        server: server optimiser on the pseudo-gradient of the global model; None averages.
        weighting: weights of the mean, by the number of "examples", or "uniform".
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"gamma": "linear"}
    personal: ClassVar[bool] = True
    example_fields = ({},)

    gamma: NonNegative = 1.0
    server: Optimizer | None = None
    weighting: Weighting = auto("examples")

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Refuse local training in which one pass cannot serve both heads."""
        reject_loss_based_optimizer("FedRoD", local)
        require_one_memory("FedRoD", local)
        if local.objective is not None:
            raise ConfigError("FedRoD trains two heads on the same inputs. Leave Local.objective out.")

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive the global model and send its change."""
        delta_P = self.cohort_mean(clients, two_heads_update, server.x_P, self.gamma)
        return server.step(self.server, -delta_P)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' trained copies of the global model."""
        return server.x_P + two_heads_update(cohort, server.x_P, self.gamma)

    def personal_models(self, cohort: Cohort, server: Server) -> Tensor:
        """The global model with the sum of both heads, which is a linear layer too."""
        return server.x_P + personal_heads(cohort, server.x_P)


def personal_heads(cohort: Cohort, x_P: Tensor) -> Tensor:
    """The heads h_i as rows that are zero in all other layers, [C, P]."""
    return cohort.state.rows("head", torch.zeros_like(x_P))


def balanced_loss(net: Net, x_B: Tensor, y_B: Tensor, prior_K: Tensor, gamma: float) -> Tensor:
    """Return the global model's loss of each example, on logits shifted by the client's label prior."""
    if not gamma:
        return net.loss(net(x_B), y_B)
    return logit_shifted_loss(net, x_B, y_B, prior_K, prior_K.softmax(0), "FedRoD")


def personal_head_loss(net: Net, x_B: Tensor, y_B: Tensor, head: list[str]) -> Tensor:
    """The experiment's loss, with a gradient for the head alone."""
    body = {name: p.detach() for name, p in net.parameters.items() if name not in head}
    return net.loss(net.with_parameters(body)(x_B), y_B)


def two_heads_update(cohort: Cohort, x_P: Tensor, gamma: float) -> Tensor:
    """Train the global model and the personal heads; returns the change of the global model, [C, P]."""
    shared = loss(
        balanced_loss, Each(gamma * cohort.label_counts().clamp(min=ABSENT).log()), gamma, per_example=True
    )
    personal = loss(personal_head_loss, cohort.head_names, per_example=True)
    h_CP = personal_heads(cohort, x_P)
    w_CP = x_P.expand(len(cohort), -1).clone()
    of_w = init_optimizer_state(cohort.step.optimizer, w_CP)
    of_h = init_optimizer_state(cohort.step.optimizer, h_CP)
    for step in single_steps(cohort):
        both_CP = w_CP + h_CP
        step.move(w_CP, cohort.gradient(w_CP, step.number, loss=shared), of_w)
        # A device still has the features of this batch, so the second pass takes no time.
        step.move(h_CP, cohort.gradient(both_CP, step.number, loss=personal, again=True), of_h)
    return w_CP.sub_(x_P)
