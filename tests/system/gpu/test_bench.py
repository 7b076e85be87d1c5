"""``raysim bench gpu`` treats its rival as it treats raysim. The clock is a model."""

import time

import pytest
from torch import nn

import raysim as rs
from raysim._tools.bench import cifar_baseline, gpu_cifar
from tests.support.fake_cuda import kernels, traffic


@pytest.fixture
def simulation(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    network = lambda: nn.Sequential(nn.Conv2d(3, 4, 3), nn.ReLU(), nn.Flatten(), nn.Linear(16, 10))
    whole = cifar_baseline.cifar_experiment(rs.models.Custom(network), clients=40, batch=16, side=4)
    return whole.replaced(cohort=2)


@pytest.fixture
def convolutions(monkeypatch):
    """The arguments of all convolutions so far."""
    seen, count = [], kernels.count

    def note(name, args):
        if name == "convolution":
            seen.append((repr(traffic.described(args)), args[1].is_contiguous()))
        count(name, args)

    monkeypatch.setattr(kernels, "count", note)
    return seen


@pytest.mark.parametrize(
    "measure",
    [gpu_cifar.measure_by_hand, lambda sim: gpu_cifar.measure_run(sim, "loop")],
    ids=["rival", "raysim"],
)
def test_no_new_shape_is_timed(gpu, simulation, convolutions, monkeypatch, measure):
    clock = lambda: 1e-9 * gpu.counts.launches + len(set(convolutions))  # a second for each plan
    monkeypatch.setattr(time, "perf_counter", clock)
    assert 6 / measure(simulation)["updates_per_s"] < 0.5
    assert len(set(convolutions)) > 3


@pytest.mark.parametrize("slow", [True, False])
def test_the_rival_takes_the_faster_memory_format(simulation, convolutions, monkeypatch, slow):
    clock = lambda: sum(1 + (is_contiguous == slow) for _, is_contiguous in convolutions)
    monkeypatch.setattr(time, "perf_counter", clock)
    assert gpu_cifar.measure_by_hand(simulation)["result"] == "channels last" * slow
