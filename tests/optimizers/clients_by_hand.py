"""A small experiment for optimisers that use the loss, and the same clients in plain torch."""

import torch
from torch.nn.utils import vector_to_parameters

import raysim as rs
from tests.rules.flat import ByHand, average
from tests.support.experiments import digits


def two_steps(optimizer, **changes):
    """Six unlike clients who all take two steps a round, on batches of 16 in stored order."""
    fields = {
        "partition": rs.partitions.Dirichlet(clients=6, alpha=0.5),
        "model": rs.models.MLP(hidden=(12,), activation="tanh"),
        "local": rs.Local(optimizer=optimizer, steps=2, batch_size=16, shuffle=False, keep_state=True),
        "cohort": None,
        "rounds": 5,
        "evaluate_every": 1,
        "rule": rs.rules.Averaging(weighting="uniform"),
    }
    return digits(**(fields | changes))


class WithLoss(ByHand):
    """Clients who can be asked for the loss of a batch at any point."""

    @torch.no_grad()
    def value(self, client, at, batch):
        vector_to_parameters(at, self.model.parameters())
        rows = torch.from_numpy(self.shares[client][batch])
        return self.loss(self.model(self.x[rows]), self.y[rows]).item()

    def averaged(self, rounds, step, note):
        """Federated averaging: ``step(client, y, x, batch)`` moves a client on from y, ``note()`` ends a round."""
        x = self.start
        for round in range(rounds):
            ends = []
            for client in range(len(self.shares)):
                y = x
                for batch in self.batches(client, round):
                    y = step(client, y, x, batch)
                ends.append(y)
            note()
            x = average(ends)
        return x


def naive_search(value, x, g, trial, sigma=0.1, backtrack=0.8):
    """The step that Armijo's search accepts from x along -g, and how often f was evaluated for it."""
    alpha, count, f = trial, 1, value(x)
    while value(x - alpha * g) > f - sigma * alpha * g.dot(g):
        alpha, count = alpha * backtrack, count + 1
    return alpha, count
