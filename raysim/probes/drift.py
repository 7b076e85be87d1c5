"""The distance between the clients' models after local training."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from torch import Tensor

from raysim._clients.cohort import Cohort
from raysim._core.server_state import Server
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.evaluation.probe_interface import Probe
from raysim._exchange.rule import Rule
from raysim.probes.replay import cohort_mean, finite, models, rule_and_server_as_shared, squared_distance


@dataclass(frozen=True)
class Drift(Probe):
    """Model drift right before averaging: drift = (1/n) Σ_i ||W_i - W̄||².

    W_i is client i's model after local training in this round, and W̄ = (1/n) Σ_i W_i over the round's cohort.
    ``GradientDeviation`` measures this too, and more, at the cost of two gradients per client.

    Metrics: ``drift``.

    Paper: Deng, Kamani, Mahdavi, Local SGD Optimizes Overparameterized Neural Networks in Polynomial Time, 2022,
    https://arxiv.org/abs/2107.10868.
    """

    def measure(self, clients: Clients, rule: Rule, server: Server) -> dict[str, float]:
        """Compute the mean model, then the distances from it; both repeat the local training."""
        replay = rule_and_server_as_shared(rule, server)
        mean_P = cohort_mean(clients, models, *replay)
        return finite({"drift": cohort_mean(clients, _distance, mean_P, *replay).item()})


def _distance(cohort: Cohort, mean_P: Tensor, *replay: Any) -> Tensor:
    return squared_distance(cohort.trained(models(cohort, *replay)), cohort.trained(mean_P)).unsqueeze(1)
