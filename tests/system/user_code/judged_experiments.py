"""Experiments that a user's function evaluates."""

import torch
from torch.nn import functional as F

import raysim as rs
from tests.system.user_code.usual import experiment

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
