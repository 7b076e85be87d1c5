"""Rules that derive from FedGA and call or replace its ``mean``, in a program that survives the loss of a machine."""

from raysim.runtime.actors.host_lost import HostLost

import raysim as rs
from raysim.rules.alignment import full_gradient


class Descent(rs.rules.FedGA):
    def round(self, clients, server):
        return server.at(server.x_P - 0.5 * self.mean(clients, full_gradient, server.x_P))


class Halved(rs.rules.FedGA):
    def mean(self, clients, function, *shared, measure=False):
        return 0.5 * super().mean(clients, function, *shared, measure=measure)


numbers = {}
for rule in (Descent(beta=0.1), Halved(beta=0.1), rs.rules.FedGA(beta=0.1)):
    experiment = rs.Simulation(
        data=rs.data.Digits(),
        partition=rs.partitions.Dirichlet(clients=5, alpha=0.5),
        model=rs.models.Linear(),
        local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=2, batch_size=8),
        rule=rule,
        rounds=2,
    )
    try:
        numbers[type(rule).__name__] = float(experiment.run(folder=None).metrics["loss"].iloc[-1])
    except HostLost:
        continue
