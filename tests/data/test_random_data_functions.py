"""Data that the user's code draws from the global generators are the same in every call, so their run resumes."""

import dataclasses
import random

import numpy as np
import pytest
import torch

import raysim as rs
from tests.support.experiments import same


def drawn():
    x = torch.randn(40, 3) + torch.from_numpy(np.random.rand(40, 3)).float() + random.random()  # noqa: NPY002
    y = (x[:, 0] > x[:, 1]).long()
    return x[:30], y[:30], x[30:], y[30:]


@dataclasses.dataclass(frozen=True)
class Drawn(rs.parts.Data):
    def load(self):
        return rs.data.Arrays(*drawn()).load()


@pytest.mark.slow
@pytest.mark.parametrize("data", [drawn, Drawn()], ids=["function", "class"])
def test_a_run_on_drawn_data_resumes(data, tmp_path):
    local = rs.Local(rs.optimizers.SGD(0.1), steps=1)
    sim = rs.Simulation(
        data=data, partition=rs.partitions.IID(2), model=rs.models.Linear(), local=local, rounds=2
    )
    sim.replaced(rounds=1).run(tmp_path)
    torch.rand(1)
    assert same(rs.resume(tmp_path, sim), sim.run(None))
