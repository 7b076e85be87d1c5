"""Experiments with simulated time."""

import raysim as rs
from tests.support.experiments import arrays

N = 6


def experiment(**changes):
    fields = {
        "data": arrays(),
        "partition": rs.partitions.IID(clients=N),
        "model": rs.models.MLP(hidden=(8,)),
        "local": rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=3, batch_size=5),
        "rounds": 4,
    }
    return rs.Simulation(**(fields | changes))


def seconds(sim):
    return sim.run(None).metrics["sim_seconds"].to_numpy()


P = 8 * 5 + 8 + 3 * 8 + 3
