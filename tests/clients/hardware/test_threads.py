"""Experiments in several threads of a process give the same results as alone."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.hardware import threads
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from tests.support.plain import with_batches
from tests.tuning.stacks import (
    as_stack,
)


class Dropping(nn.Module):
    """Dropout by a function, which is drawn from the client's key."""

    def __init__(self):
        super().__init__()
        self.a, self.b = nn.Linear(64, 16), nn.Linear(16, 10)

    def forward(self, x):
        return self.b(F.dropout(F.relu(self.a(x.flatten(1))), 0.5, self.training))


def final(seed):
    return with_batches(Dropping, data=rs.data.Digits(test=100), rounds=2, seed=seed).run(None).x_P


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")  # which ones are shown is the process's affair too
def test_experiments_in_threads_do_not_affect_each_other():
    seeds = [0, 1, 2, 3]
    alone = [final(seed) for seed in seeds]
    torch.set_default_dtype(torch.float64)
    try:
        with ThreadPoolExecutor(4) as pool:
            together = list(pool.map(final, seeds))
        assert torch.get_default_dtype() == torch.float64
    finally:
        torch.set_default_dtype(torch.float32)
    assert all(torch.equal(a, b) for a, b in zip(alone, together, strict=True))


def test_the_callers_precision_is_restored():
    torch.set_default_dtype(torch.float64)
    try:
        first, second = use_torch_defaults(), use_torch_defaults()
        for step in (first.__enter__, second.__enter__, lambda: first.__exit__(None, None, None)):
            step()
            assert torch.get_default_dtype() == torch.float32
        second.__exit__(None, None, None)
        assert torch.get_default_dtype() == torch.float64
    finally:
        torch.set_default_dtype(torch.float32)


@pytest.mark.slow
def test_a_stack_of_trials_has_the_same_bits_on_any_number_of_threads(monkeypatch):
    data = rs.data.Digits(copies=3).load()  # five chunks of test examples
    sim = rs.Simulation(
        data=rs.data.Arrays(data.x_train, data.y_train, data.x_train, data.y_train),
        partition=rs.partitions.Dirichlet(40, alpha=0.3),
        model=rs.models.MLP(hidden=(16,)),
        local=rs.Local(rs.optimizers.SGD(0.1), epochs=2, batch_size=7),
        execution=rs.Execution("fused"),
        rounds=2,
    )

    def on(number):
        monkeypatch.setattr(threads, "for_clients", lambda: number)
        results = as_stack([sim, sim.replaced({"local.optimizer.lr": 0.02})])
        return [(result.x_P.tolist(), result.metrics.loss.tolist()) for result in results]

    assert on(1) == on(2) == on(3) == on(7)
