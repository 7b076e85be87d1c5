"""Experiments with sparse updates."""

import torch
from torch import nn

import raysim as rs
from tests.support.experiments import arrays

R, O, C = rs.rules, rs.optimizers, rs.compressors
ONE = rs.Local(O.SGD(0.01), steps=1, batch_size=8)


def wide(rule, local, **changes):
    """Three workers, and two full tiles in the first layer."""
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(128, 64, bias=False), nn.Tanh(), nn.Linear(64, 5, bias=False))
    fields = {"data": arrays(48, 128, 5), "partition": rs.partitions.IID(3), "model": model, "rounds": 3}
    return rs.Simulation(rule=rule, local=local, execution=rs.Execution("loop", block=2), **fields | changes)


def adaptive(optimizer):
    return rs.Local(optimizer, steps=3, batch_size=8, keep_state=True, clip_norm=1.0)
