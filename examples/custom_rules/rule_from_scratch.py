"""A custom rule in a complete script. It takes seconds, and needs no Ray.

    python examples/custom_rules/rule_from_scratch.py

In FedAvg's mean, clients with large updates outweigh the others. This rule first scales every update to the median
length, so that all clients have equal influence on the direction.
"""

from dataclasses import dataclass

from torch import Tensor

import raysim as rs
from raysim.parts import Clients, Cohort, Rule, Server


@dataclass(frozen=True)
class EqualSay(Rule):
    """FedAvg with updates of equal length."""

    def round(self, clients: Clients, server: Server) -> Server:
        """Send the model to the clients and receive one row from each."""
        delta_CP = clients.rows(local_update, server.x_P)  # C clients, P parameters
        length_C = delta_CP.norm(dim=1, keepdim=True)
        return server.at(server.x_P + (delta_CP / length_C * length_C.median()).mean(0))


def local_update(cohort: Cohort, x_P: Tensor) -> Tensor:
    """Return the local update from the global model, for all clients of the cohort at once."""
    return cohort.update(x_P)


if __name__ == "__main__":
    experiment = rs.Simulation(
        data=rs.data.Digits(),
        partition=rs.partitions.Dirichlet(clients=50, alpha=0.1),
        model=rs.models.MLP(hidden=(32,)),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=10, batch_size=16),
        cohort=20,
        rounds=50,
        evaluate_every=10,
    )
    for rule in (rs.rules.Averaging(), EqualSay()):
        result = experiment.replaced(rule=rule).run(folder=None)
        print(f"{type(rule).__name__}: test accuracy {result.metrics['accuracy'].iloc[-1]:.1%}")
