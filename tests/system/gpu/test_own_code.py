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
DECAY = functools.partial(torch.optim.lr_scheduler.ExponentialLR, gamma=0.9)


@pytest.mark.parametrize(
    ("code", "rule", "backend"),
    [
        ({"train": remembering}, rs.rules.Averaging(), "auto"),
        ({"optimizer": MOMENTUM, "keep_state": True, "clip_norm": 1.0}, rs.rules.FedProx(mu=0.5), "own"),
        ({"optimizer": MOMENTUM, "keep_state": True, "scheduler": DECAY}, rs.rules.Averaging(), "auto"),
    ],
    ids=["function", "optimiser", "list of rates"],
)
def test_a_function_and_an_optimiser(code, rule, backend):
    agree(
        experiment(
            rs.Local(**code, epochs=1, batch_size=128), rule=rule, rounds=2, execution=rs.Execution(backend)
        )
    )
