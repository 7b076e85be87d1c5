"""A stack of trials goes on in smaller stacks when memory runs out."""

import pytest
import torch

import raysim as rs
from raysim._clients.backends import Backend
from raysim.optimizers import SGD
from raysim.rules import Scaffold
from tests.tuning.stacks import (
    agree,
    as_stack,
    every,
)


@pytest.mark.slow
@pytest.mark.parametrize("most", [7, 2])
def test_fewer_clients_or_fewer_trials_at_once(monkeypatch, most):
    optimizers = [SGD(lr=lr, momentum=0.5) for lr in (0.05, 0.1, 0.2)]
    stacked = rs.Execution(form="stacked")
    simulations = every(optimizers, rule=Scaffold(option="I"), rounds=3, execution=stacked)
    expected, train = as_stack(simulations), Backend.train

    def with_little_memory(self, training):
        if len(training.x_CP) > most:
            raise torch.OutOfMemoryError("out of memory")
        return train(self, training)

    monkeypatch.setattr(Backend, "train", with_little_memory)
    with pytest.warns(ResourceWarning):
        found = as_stack(simulations)
    for result, other in zip(found, expected, strict=True):
        agree(result, other)
