"""Rules as users write them."""

from dataclasses import dataclass

import numpy as np
import torch

import raysim as rs
from raysim import parts

TIMED = rs.Devices(example_seconds=1.0)


def rule_of(function, **traits):
    return type("Mine", (parts.Rule,), {"round": staticmethod(function), **traits})()


def adding(function):
    return rule_of(lambda clients, server: server.at(server.x_P + clients.mean(function, server.x_P)))


@dataclass(frozen=True)
class Momentum(parts.Rule):
    """It changes the model, its state and the clients' values in place, or else copies of them."""

    in_place: bool
    turns: int = 1

    def round(self, clients, server):
        take = (lambda tensor: tensor) if self.in_place else torch.clone
        velocity_P = take(server.state.get("velocity", torch.zeros_like(server.x_P)))
        velocity_P *= 0.5
        x_P = server.x_P
        for _ in range(self.turns):
            velocity_P += clients.mean(self.shrunk_update, x_P)
            x_P = take(x_P)
            x_P.numpy()[:] += velocity_P.numpy()
        return server.at(x_P, velocity=velocity_P)

    def shrunk_update(self, cohort, x_P):
        take = (lambda tensor: tensor) if self.in_place else torch.clone
        first_CP = take(cohort.update(x_P))
        return first_CP + cohort.update(take(x_P).mul_(0.9))


@dataclass(frozen=True)
class Stopping(parts.Optimizer):
    lr: parts.Rate
    steps_C: torch.Tensor

    def step(self, objective, x_CP, state, lr):
        state["step"] = state.get("step", 0) + 1
        index_A = (self.steps_C >= state["step"]).nonzero()[:, 0]
        if len(index_A):
            x_CP[index_A] -= lr * objective.picked(index_A).value_and_grad(x_CP[index_A])[1]


SKIPPING = {  # the largest client, number 1, skips
    "update": (lambda c, x_P: c.update(x_P, where=c.ids_C != 1), range(4), 33, 20),
    "train": (lambda c, x_P: c.train(x_P, where=c.ids_C != 1) - x_P, range(4), 33, 20),
    "phase": (lambda c, x_P: c.update(x_P, epochs=2, where=c.ids_C != 1), [*range(4)] * 2, 66, 40),
    "step": (lambda c, x_P: -0.1 * c.gradient(x_P, 2, where=c.ids_C != 1), [2], 4, 4),
    "all examples": (lambda c, x_P: -0.1 * c.gradient(x_P, where=c.ids_C != 1), [None], 33, 20),
    "optimiser": (
        lambda c, x_P: c.update(x_P, optimizer=Stopping(0.1, torch.tensor(4 * (c.ids_C != 1)))),
        range(4),
        33,
        20,
    ),
}


@dataclass(frozen=True)
class Gossiping(parts.Rule):
    one_by_one: bool
    own_models = everyone = True

    def round(self, clients, server):
        if not server.round:
            clients.run(lambda cohort, x_P: cohort.state.rows("model", x_P), server.x_P)
        clients.run(self.send)
        matrix = np.array([[0.5, 0.5, 0], [0.25, 0, 0.75], [0.25, 0.5, 0.25]])
        sent = clients.neighbours("message", matrix) if self.one_by_one else clients.mix("message", matrix)
        return server.at(clients.observed_model(self.receive, sent))

    def send(self, cohort):
        parts.compress(cohort, rs.compressors.Cast(), cohort.train(cohort.state.rows("model")), "message")

    def receive(self, cohort, sent):
        mixed_CP = cohort.state.rows("message")
        if sent is not None:
            rows_CDP, weight_CD, ids_CD = cohort.read_neighbours(sent)
            assert ids_CD.tolist() == np.array([[0, 1, 0], [1, 0, 2], [2, 0, 1]])[cohort.ids_C].tolist()
            mixed_CP = (weight_CD[..., None] * rows_CDP).sum(1)
        return cohort.state.rows("model").copy_(mixed_CP)


def skipping(cohort, x_P):
    return cohort.update(x_P, where=cohort.ids_C != 1)
