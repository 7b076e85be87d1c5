"""A federation with late clients."""

import numpy as np

import raysim as rs
from raysim._clients.client_blocks import sample_cohort_ids
from tests.rules.decentralized import problem, sgd, small

N, COHORT, ROUNDS, STEPS, LR = 9, 3, 14, 2, 0.3
SIZES = np.array([3, 17, 8, 5, 21, 6, 4, 9, 7])


def few(rule, **changes):
    """Nine unequal clients, full batches, two steps, three clients a round, one to a block."""
    fields = {"local": sgd(LR, STEPS), "cohort": COHORT, "rounds": ROUNDS, "execution": rs.Execution(block=1)}
    return small(rule, SIZES, **(fields | changes))


class World:
    """The clients' gradients in float64, and who is in each round."""

    def __init__(self, sim):
        self.x, self.clients = problem(sim)
        self.cohorts = [np.array(sample_cohort_ids(sim.seed, r, N, COHORT)) for r in range(ROUNDS)]

    def gradient(self, i, x):
        return self.clients[i](x)[1]

    def trained(self, i, x, term=lambda x: 0.0):
        for _ in range(STEPS):
            x = x - LR * (self.gradient(i, x) + term(x))
        return x

    def averaged(self, change):
        """Every round x moves by the mean of ``change(i, x)``, weighted with the clients' numbers of examples."""
        x = self.x
        for ids in self.cohorts:
            x = x + np.average([change(i, x) for i in ids], axis=0, weights=SIZES[ids])
        return x
