"""The distance between the clients' own models after a round."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from torch import Tensor

from raysim._clients.cohort import Cohort
from raysim._core.server_state import Server
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.evaluation.probe_interface import Probe
from raysim._exchange.rule import Rule
from raysim.probes.replay import cohort_mean, divide_or_nan, finite, squared_distance, squared_norm


@dataclass(frozen=True)
class Consensus(Probe):
    """Consensus distance after the round: consensus = (1/n) Σ_i ||x_i - x̄||² with x̄ = (1/n) Σ_i x_i.

    x_i is the model that client i keeps, and the sums are over the round's cohort. It is 0 for rules with one global
    model.

    Metrics: ``consensus``; ``consensus_relative`` = consensus / ||x̄||², omitted if x̄ = 0.

    Paper: Kong, Lin, Koloskova, Jaggi, Stich, Consensus Control for Decentralized Deep Learning, 2021,
    https://proceedings.mlr.press/v139/kong21a.html.
    """

    after: ClassVar[bool] = True

    def measure(self, clients: Clients, rule: Rule, server: Server) -> dict[str, float]:
        """Compute the mean of the clients' models, then the distances from it."""
        if not rule.own_models:
            return {"consensus": 0.0, "consensus_relative": 0.0}
        mean_P = cohort_mean(clients, _model, server.x_P)
        distance = cohort_mean(clients, _distance, server.x_P, mean_P).item()
        relative = divide_or_nan(distance, squared_norm(mean_P))
        return finite({"consensus": distance, "consensus_relative": relative})


def _model(cohort: Cohort, x_P: Tensor) -> Tensor:
    return cohort.trained(cohort.state.rows("model", x_P))


def _distance(cohort: Cohort, x_P: Tensor, mean_P: Tensor) -> Tensor:
    return squared_distance(_model(cohort, x_P), mean_P).unsqueeze(1)
