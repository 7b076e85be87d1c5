"""A rule of the user's own, with the types and terms that the first release's rules imported."""

from dataclasses import dataclass

from raysim.core.clients import Clients
from raysim.core.cohort import Cohort
from raysim.core.interfaces import Rule
from raysim.core.server import Server
from raysim.core.terms import Pull, Term, correction, proximal
from torch import Tensor

import raysim as rs


@dataclass(frozen=True)
class Damped(Rule):
    """FedAvg that goes only part of the way."""

    share: float = 0.5

    def round(self, clients: Clients, server: Server) -> Server:
        delta_P = clients.mean(local_update, server.x_P)
        return server.at(server.x_P + self.share * delta_P)


def local_update(cohort: Cohort, x_P: Tensor) -> Tensor:
    return cohort.train(x_P).sub_(x_P)


class Bound(Rule):
    """Clients bound to the shared model by a proximal term, a gradient's correction and a pull after each step."""

    def round(self, clients: Clients, server: Server) -> Server:
        grad_P = clients.mean(gradient, server.x_P)
        delta_P = clients.mean(bound_update, server.x_P, grad_P, uniform=True)
        length_C = clients.rows(length, delta_P, width=1)
        return server.at(server.x_P + delta_P, steps=server.state.get("steps", 0 * length_C.sum()) + 1)


def gradient(cohort: Cohort, x_P: Tensor) -> Tensor:
    return cohort.gradient(x_P)


def bound_update(cohort: Cohort, x_P: Tensor, grad_P: Tensor) -> Tensor:
    term: Term = proximal(0.1, x_P) + correction(0.01 * grad_P)
    return cohort.train(x_P, term=term, pull=Pull(0.1, x_P)).sub_(x_P)


def length(cohort: Cohort, delta_P: Tensor) -> Tensor:
    return delta_P.norm().expand(len(cohort), 1)


experiment = rs.Simulation(
    data=rs.data.Digits(),
    partition=rs.partitions.Dirichlet(clients=20, alpha=0.1),
    model=rs.models.MLP(hidden=(8,)),
    local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=5, batch_size=16),
    cohort=10,
    rounds=3,
)
numbers = {}
for rule in (rs.rules.Averaging(), Damped(0.7), Bound()):
    result = experiment.replaced(rule=rule).run(folder=None)
    numbers[type(rule).__name__] = float(result.metrics["loss"].iloc[-1])
