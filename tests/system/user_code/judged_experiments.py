"""Experiments that a user's function evaluates."""

# ruff: noqa: NPY002 (people draw from the global generator)
import random

import numpy as np
import torch
from torch.nn import functional as F

import raysim as rs
from tests.system.user_code.usual import experiment, remembering

BUILT = rs.Local(rs.optimizers.SGD(0.1), steps=2, batch_size=64)


def measure(net, testloader, device):
    loss = 0.0
    right = 0
    with torch.no_grad():
        for x, y in testloader:
            out = net(x.to(device))
            loss += F.cross_entropy(out, y, reduction="sum").item()
            right += (out.argmax(1) == y).sum().item()
    return loss / len(testloader.dataset), right / len(testloader.dataset)


def judged(function, local=BUILT, **fields):
    return experiment(local, rounds=2, evaluation=rs.Evaluation(function=function, **fields))


def drawing(model, loader, client):
    noise = torch.rand(()) + np.random.rand() + random.random()
    return {
        "loss": measure(model, loader, "cpu")[0],
        "noise": noise,
        "visits": len(client.state.pop("rounds", ())),
    }


def random_experiment():
    return judged(drawing, rs.Local(train=remembering, batch_size=128), test=0.2, unseen=0.2)


def long_random_run():
    """With personal layers, checkpoints, and blocks that two actors can share."""
    changes = {"keep": ("4.*",), "execution.block": 1, "cohort": 3, "rounds": 7, "checkpoint_every": 3}
    return random_experiment().replaced(changes)
