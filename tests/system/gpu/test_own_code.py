"""The user's own training code runs on a GPU."""

import functools

import pytest
import torch

import raysim as rs
from tests.system.gpu.both import agree
from tests.system.user_code.usual import experiment, sgd


def remembering(model, loader, client):
    client.state["bias"] = client.state.get("bias", 0) + 0.1 * model[-1].bias.detach()
    with torch.no_grad():
        model[-1].bias += client.state["bias"]
    return sgd(model, loader)


MOMENTUM = functools.partial(torch.optim.SGD, lr=0.05, momentum=0.9)


@pytest.mark.parametrize(
    ("code", "rule"),
    [
        ({"train": remembering}, rs.rules.Averaging()),
        ({"optimizer": MOMENTUM, "keep_state": True, "clip_norm": 1.0}, rs.rules.FedProx(mu=0.5)),
    ],
    ids=["function", "optimiser"],
)
def test_a_function_and_an_optimiser(code, rule):
    agree(experiment(rs.Local(**code, epochs=1, batch_size=128), rule=rule, rounds=2))
