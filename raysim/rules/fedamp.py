"""FedAMP: each client's model is pulled towards those that resemble it."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np
import torch
from torch import Tensor

from raysim.parts import (
    Clients,
    Cohort,
    Experiment,
    NonNegative,
    Positive,
    Rule,
    Server,
    Table,
    TrainingWarning,
    proximal,
)
from raysim.rules.client_models import personal
from raysim.rules.engine_internals import require_rows_fit_memory

OVERSHOOTS = "FedAMP gives some clients' own models a negative weight. Use a smaller alpha, or leave it out."


@dataclass(frozen=True)
class FedAMP(Rule):
    """FedAMP, attentive message passing: each client is pulled towards a mean in which similar models count most.

    ξ_ij = (α/σ) exp(-||w_i - w_j||² / σ);  u_i = w_i + Σ_j ξ_ij (w_j - w_i);
    w_i ← local training from w_i on F_i(w) + (μ/2) ||w - u_i||².

    With μ = 0 clients train alone. With a large σ and the default α, every u_i is the mean of all models.

    In the paper all clients take part in every round. Here the server keeps the last model of each client that has
    taken part, and its own model is their mean. For a newcomer it takes that mean as w_i, and the client starts at u_i.

    Paper: Huang, Chu, Zhou, Wang, Liu, Pei, Zhang, Personalized Cross-Silo Federated Learning on Non-IID Data, 2021,
    https://arxiv.org/abs/2007.03797

    Args:
        mu: μ, strength of the pull; λ/α in the paper.
        sigma: σ, the squared distance at which a model's weight has fallen to 1/e. It depends on network and learning
            rate.
        alpha: α; None for σ over the number of models, with which no weight is negative.
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"mu": "log", "sigma": "log"}
    personal: ClassVar[bool] = True
    several_models: ClassVar[bool] = True
    whole_models: ClassVar[bool] = True
    gathers: ClassVar[bool] = True
    example_fields = ({"sigma": 1.0},)

    mu: NonNegative = 0.1
    sigma: Positive = 3.0
    alpha: Positive | None = None

    def round(self, clients: Clients, server: Server) -> Server:
        """One exchange: each client receives its u_i and sends its w_i."""
        require_rows_fit_memory(clients.total, len(server.x_P))
        known_N = server.state.get("known", torch.zeros(clients.total, dtype=torch.bool)).clone()
        models_NP = torch.where(known_N[:, None], server.state.get("models", 0.0), server.x_P)
        ids_C = torch.tensor(clients.ids)
        known_N[ids_C] = True
        centres_CP = self.centres(models_NP[ids_C], models_NP[known_N], server.statistics)
        row_N = np.zeros(clients.total, np.int64)
        row_N[clients.ids] = np.arange(clients.number)
        models_NP[ids_C] = clients.rows(pulled_models, Table(centres_CP, row_N), self.mu)
        return server.at(models_NP[known_N].mean(0), models=models_NP, known=known_N)

    def centres(self, own_CP: Tensor, all_MP: Tensor, statistics: int) -> Tensor:
        """Return the u_i of some of M models, [C, P]. Running statistics do not count in distances."""
        trained = slice(own_CP.shape[1] - statistics)
        distance_CM = torch.cdist(own_CP[:, trained].double(), all_MP[:, trained].double())
        most = 1 / len(all_MP) if self.alpha is None else self.alpha / self.sigma
        xi_CM = most * (-distance_CM.square() / self.sigma).exp()
        total_C1 = xi_CM.sum(1, keepdim=True)  # with the term j = i, which cancels
        if total_C1.max() - most > 1 and distance_CM.max() > 0:
            warnings.warn(OVERSHOOTS, TrainingWarning, stacklevel=2)
        return (xi_CM @ all_MP.double() + (1 - total_C1) * own_CP).float()

    def personal_models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' models w_i."""
        return personal(cohort, server.x_P)

    def conflicts_in(self, experiment: Experiment) -> Iterator[str]:
        """Refuse probes that would replay a round from one model."""
        if not all(probe.after for probe in experiment.probes):
            yield "Simulation.probes replay a round from the global model, which FedAMP never sends. Leave them out."


def pulled_models(cohort: Cohort, centres: Table, mu: float) -> Tensor:
    """Train the clients' own models, and return them, [C, P]."""
    centre_CP = cohort.of(centres)
    return cohort.train(personal(cohort, centre_CP), term=proximal(mu, centre_CP), inplace=True)
