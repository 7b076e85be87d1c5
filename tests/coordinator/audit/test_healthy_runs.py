"""An audit of a healthy run raises no alarm, which would be a warning, and changes no bit."""

import warnings
from dataclasses import replace

import pytest
import torch
from torch import nn

import raysim as rs
from raysim._coordinator.audit.audit_schedule import Auditor
from raysim._tools.bench.workloads import simulation
from tests.support.random_networks import draw_workload

pytestmark = pytest.mark.filterwarnings("ignore:.*a batch of one example", "ignore:.*clients train in a loop")


def drawn_run(seed, form, rounds, **changes):
    """A drawn network, with a short last batch."""
    workload = draw_workload(seed, small=True, graph=seed % 3 == 1, unusual=seed % 6 == 2)
    workload = replace(workload, per_client=workload.per_client + seed % 4, rounds=rounds)
    if form == "fused" and seed % 6 == 2:
        form = "loop"
    return simulation(workload, 0, form, None, 0).replaced(**changes)


@pytest.fixture(autouse=True)
def all_audits(monkeypatch):
    monkeypatch.setattr("raysim._coordinator.audit.audit_schedule.FREE", 1e18)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(18))
def test_drawn_networks(seed):
    assert (
        drawn_run(seed, ("fused", "stacked", "fused", "loop", "auto")[seed % 5], 4).run(None).status
        == "finished"
    )


@pytest.mark.slow
def test_a_long_run_in_which_the_loss_vanishes():
    assert drawn_run(201, "fused", 1024).run(None).status == "finished"


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "form"), [(0, "fused"), (1, "stacked"), (2, "loop"), (4, "fused")])
def test_no_bit_changes(seed, form, monkeypatch):
    sim = drawn_run(seed, form, 5, evaluation=rs.Evaluation(test=0.2))
    before = torch.get_rng_state()
    audited = sim.run(None)
    assert torch.equal(before, torch.get_rng_state())
    monkeypatch.setattr(Auditor, "check", lambda *_, **__: None)
    without = sim.run(None)
    assert torch.equal(audited.x_P, without.x_P)
    assert audited.metrics.drop(columns="seconds").equals(without.metrics.drop(columns="seconds"))


def test_a_running_mean_that_is_zero_in_theory():
    """Plain pictures, as many light as dark ones."""
    x = torch.linspace(-30, 30, 12).view(-1, 1, 1, 1).expand(-1, 3, 32, 32).contiguous()
    y = torch.arange(12) % 2
    first = lambda: (nn.Conv2d(3, 64, 7, padding=3, bias=False), nn.BatchNorm2d(64), nn.MaxPool2d(32))
    sim = rs.Simulation(
        data=rs.data.Arrays(x, y, x, y),
        partition=rs.partitions.IID(1),
        model=lambda: nn.Sequential(*first(), nn.Flatten(), nn.Linear(64, 2)),
        local=rs.Local(rs.optimizers.SGD(0.01), epochs=1, batch_size=16),
        execution=rs.Execution("loop"),
        rounds=1,
    )
    assert sim.run(None).status == "finished"


@pytest.mark.parametrize("weight", [1e16, 1e17, 1e18, 2e18, 3e18, 1e19])
def test_weights_that_are_about_to_overflow(weight):
    """A trial that diverges passes weights at which the square of a gradient is near the limit of float32."""

    def network():
        layer = nn.Linear(1, 1, bias=False)
        nn.init.constant_(layer.weight, weight)
        return layer

    x, y = torch.tensor([[0.35], [2.6]]), torch.zeros(2, 1)
    sim = rs.Simulation(
        data=rs.data.Arrays(x, y, x, y),
        partition=rs.partitions.IID(1),
        model=network,
        local=rs.Local(rs.optimizers.MaSS(1e-6, alpha=0.5, kappa=2), epochs=1, batch_size=1),
        rounds=1,
    )
    with warnings.catch_warnings(record=True, action="always") as caught:
        sim.run(None)
    assert not [each.message for each in caught if "as in PyTorch" in str(each.message)]
