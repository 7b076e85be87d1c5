"""Gradient tracking: gossip in which clients step along an estimate of the mean gradient."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

from torch import Tensor

from raysim.parts import Clients, Cohort, ConfigError, Local, Rule, Server, Topology
from raysim.rules.client_models import begin, kept, lazy_mean_model, own, start_from
from raysim.rules.engine_internals import is_plain
from raysim.rules.local_checks import require_one_gradient


@dataclass(frozen=True)
class GradientTracking(Rule):
    """Gradient tracking (DSGT, DIGing): gossip on models and gradients, without gossip's bias on heterogeneous data.

    x_i ← Σ_j w_ij (x_j - η y_j);  y_i ← Σ_j w_ij y_j + g_i(new x_i) - g_i(old x_i), with y_i = g_i(x_i) at first.

    The mean of the y_i is always the mean of the g_i. With full gradients and a constant learning rate η, all clients
    converge to the minimum of the mean loss. Local training must be ``steps=1`` of plain SGD, whose learning rate is η.

    Paper: Pu, Nedić, Distributed Stochastic Gradient Tracking Methods (DSGT), 2021, https://arxiv.org/abs/1805.11454;
    Nedić, Olshevsky, Shi, Achieving Geometric Convergence for Distributed Optimization over Time-Varying Graphs
    (DIGing, where x is mixed before the step), 2017, https://arxiv.org/abs/1607.03218.

    Args:
        topology: graph and weights w_ij.
    """

    own_models: ClassVar[bool] = True
    everyone: ClassVar[bool] = True
    only_gossips: ClassVar[bool] = True
    example_fields = ({"topology": "Ring"},)
    local_needs: ClassVar[Mapping[str, Any]] = {"steps": 1}

    topology: Topology

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Check the topology, and require one plain gradient in a round."""
        self.topology.fit(clients)
        require_one_gradient(type(self).__name__, local)
        if not is_plain(local.optimizer):
            raise ConfigError(
                "GradientTracking moves along its own estimate of the mean gradient and uses the learning rate of the "
                f"local optimiser only, got {local.optimizer!r}. Use SGD(lr=...) without momentum or weight decay."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """One gradient; clients send two rows to each neighbour, x_i - η y_i and y_i."""
        begin(clients, server)
        matrix = self.topology.mixing(clients.number, server.round)
        clients.run(track)
        clients.mix(("model", "tracker"), matrix)
        return server.at(lazy_mean_model(clients))

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The models after the step, x_i - η y_i."""
        start_from(cohort, server.x_P)
        track(cohort)
        return own(cohort)


def track(cohort: Cohort) -> None:
    """Add the gradient's change to the mixed tracker y_i, and step along it."""
    x_CP = own(cohort)
    y_CP = kept(cohort, "tracker")
    last_CP = kept(cohort, "gradient")
    grad_CP = cohort.gradient(x_CP, step=0)
    y_CP.add_(grad_CP).sub_(last_CP)
    last_CP.copy_(grad_CP)
    x_CP.sub_(y_CP, alpha=cohort.lr)
