"""Simulated time of rules that step along gradients themselves: each client's own steps count, and no others."""

from dataclasses import dataclass

import numpy as np
import pytest

import raysim as rs
from raysim._clients.backends import block_size
from tests.support.experiments import arrays

d = rs.devices
SIZES = (4, 8, 12, 6)  # 1, 2, 3 and 2 batches, the last one of 2 examples
SPEEDS = d.Chosen((2,), 3.0, 1.0)


@dataclass(frozen=True)
class Own(rs.rules.Rule):
    """Averaging whose clients take their steps one by one."""

    averages = True

    def round(self, clients, server):
        return server.at(clients.mean(stepped, server.x_P))


def stepped(cohort, x_P):
    x_CP = x_P.expand(len(cohort), -1).clone()
    for k in range(int(cohort.steps_C.max())):
        x_CP -= cohort.lr * cohort.gradient(x_CP, k)
    return x_CP


@dataclass(frozen=True)
class OwnAsync(rs.rules.FedAsync):
    """The same for a server that does not wait."""

    @property
    def work(self):
        return changed


def changed(cohort, starts):
    x_P = cohort.of(starts)
    return stepped(cohort, x_P) - x_P


def seconds(rule, devices, **changes):
    ends = np.cumsum(SIZES)
    sim = rs.Simulation(
        data=arrays(n=30),
        partition=rs.partitions.Explicit([list(range(e - n, e)) for e, n in zip(ends, SIZES, strict=True)]),
        model=rs.models.Linear(),
        local=rs.Local(rs.optimizers.SGD(lr=0.1), epochs=1, batch_size=4),
        rule=rule,
        devices=devices,
        rounds=2,
    )
    return sim.replaced(**changes).run(None).metrics["sim_seconds"].tolist()


@pytest.mark.slow
@pytest.mark.parametrize("block", [1, 2, 4])
def test_clients_take_the_time_of_their_own_steps(block, monkeypatch):
    monkeypatch.setattr(block_size, "CPU_BLOCK", block)
    by_steps = rs.Devices(step_seconds=1.0, speed=SPEEDS)
    assert seconds(Own(), by_steps) == [0, 2, 4]  # three steps take the fast client one second
    by_examples = rs.Devices(example_seconds=1.0, speed=SPEEDS)
    assert seconds(Own(), by_examples) == [0, 8, 16]
    late = seconds(Own(), by_steps, waiting=d.Deadline(1.5))
    assert late == [0, 1.5, 3]


def test_they_do_for_a_server_that_does_not_wait():
    by_steps = rs.Devices(step_seconds=1.0, speed=SPEEDS)
    expected = seconds(rs.rules.FedAsync(), by_steps, rounds=8)
    assert seconds(OwnAsync(), by_steps, rounds=8) == expected
