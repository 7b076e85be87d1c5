"""Optimisers as users write them, and experiments with them."""

from dataclasses import dataclass

import torch

import raysim as rs
from raysim import parts
from tests.coordinator.invariants.mistakes import normalised
from tests.support.experiments import arrays

SIZES = (13, 30, 20)
SHARES = [list(range(sum(SIZES[:i]), sum(SIZES[: i + 1]))) for i in range(3)]
TRAINED = sum(parameter.numel() for parameter in normalised().parameters())


def experiment(optimizer, local=(), **changes):
    fields = {
        "data": arrays(sum(SIZES)),
        "partition": rs.partitions.Explicit(SHARES),
        "model": normalised(),
        "local": rs.Local(optimizer, **{"epochs": 1, "batch_size": 8, "shuffle": False} | dict(local)),
        "rounds": 3,
    }
    return rs.Simulation(**fields | changes)


@dataclass(frozen=True)
class Assigning(parts.Optimizer):
    """Heavy ball, like all that follow."""

    lr: parts.Rate = 0.1

    def init(self, x_CP):
        return {"v": torch.zeros_like(x_CP)}

    def update(self, x_CP, grad_CP, state, lr):
        state["v"] = 0.5 * state["v"] + grad_CP
        x_CP -= lr * state["v"]


class TwoGradients(Assigning):
    def step(self, objective, x_CP, state, lr):
        loss_C, grad_CP = objective.value_and_grad(x_CP)
        objective.value_and_grad(2 * x_CP)
        self.update(x_CP, grad_CP, state, lr)
        return loss_C


PLAIN = rs.optimizers.SGD(0.1)
HEAVY = rs.optimizers.SGD(0.1, momentum=0.5)
MLP = rs.models.MLP(hidden=(4,))


def assert_same_model(found, expected):
    torch.testing.assert_close(found.run(None).x_P, expected.run(None).x_P, rtol=1e-4, atol=1e-5)
