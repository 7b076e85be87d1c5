"""Per-FedAvg: a global model that each client adapts by one gradient step."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

from torch import Tensor

from raysim.parts import Clients, Cohort, ConfigError, Local, NonNegative, Server
from raysim.rules.averaging import Weighted, Weighting
from raysim.rules.engine_internals import init_optimizer_state, is_stateful_optimizer, single_steps
from raysim.rules.local_checks import reject_loss_based_optimizer


@dataclass(frozen=True)
class PerFedAvg(Weighted):
    """Per-FedAvg, first order: the global model minimises the clients' loss after one step on their own data (MAML).

    Each local step takes two independent batches:  v = w - α ∇f_i(w; D);  w ← w - β ∇f_i(v; D').
    The server averages as in FedAvg, which is the case α = 0. A client's personal model is x - α ∇f_i(x; D), on one
    batch of its training examples.

    ``Local.optimizer`` takes the second step, so β is its learning rate. Without shuffling, D is D'. Running statistics
    of batch normalisation follow D'. The paper's term with the Hessian is left out, as in its variant "FO".

    Paper: Fallah, Mokhtari, Ozdaglar, Personalized Federated Learning: A Meta-Learning Approach, 2020,
    https://arxiv.org/abs/2002.07948

    Args:
        alpha: α, learning rate of the adaptation.
        weighting: of the clients: "uniform" as in the paper, or by their number of "examples".
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"alpha": "log"}
    personal: ClassVar[bool] = True
    gradients_per_step: ClassVar[int] = 2
    kept_rows: ClassVar[int] = 0

    alpha: NonNegative = 0.01
    weighting: Weighting = "uniform"

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Refuse optimisers that need the loss, or that keep their state from round to round."""
        reject_loss_based_optimizer("PerFedAvg", local)
        if local.keep_state and is_stateful_optimizer(local.optimizer):
            raise ConfigError(
                "PerFedAvg starts the local optimiser anew in each round. Set keep_state=False."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: clients receive x and send their update."""
        if server.statistics and clients.protects:
            raise ConfigError(
                "PerFedAvg cannot send running statistics through the privacy mechanism in Simulation.uplink. Use "
                "nn.GroupNorm instead of batch normalisation."
            )
        return server.at(server.x_P + self.cohort_mean(clients, meta_update, server.x_P, self.alpha))

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' local models w."""
        return meta_update(cohort, server.x_P, self.alpha).add_(server.x_P)

    def personal_models(self, cohort: Cohort, server: Server) -> Tensor:
        """The global model after each client's step."""
        return server.x_P - self.alpha * cohort.gradient(server.x_P, step=0)


def meta_update(cohort: Cohort, x_P: Tensor, alpha: float) -> Tensor:
    """Train, and return w - x, [C, P]."""
    w_CP = x_P.expand(len(cohort), -1).clone()
    state = init_optimizer_state(cohort.step.optimizer, w_CP)
    for step in single_steps(cohort, other_batches=True):
        adapted_CP = w_CP.clone()
        adapted_CP[: step.clients].sub_(step.gradient(w_CP), alpha=alpha)
        step.move(w_CP, cohort.gradient(adapted_CP, step.number)[: step.clients], state)
    return w_CP.sub_(x_P)
