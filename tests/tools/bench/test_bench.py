"""The benchmark measures what it says: its workloads, its counts, its reference."""

import pytest
import torch

from raysim import ConfigError
from raysim._tools.bench import (
    machine_flops,
    networks,
    paired_timing,
    pytorch_baseline,
)
from raysim._tools.bench.typical_networks import NETWORKS
from raysim._tools.bench.workloads import Workload, mlp, simulation

SMALL = Workload(mlp(8), (784,), 12, 6, 3, 4, 2, momentum=0.9)


def test_reference_loop_and_raysim_agree(monkeypatch):
    """The hand-written loop is the same computation: one round from the same start ends in the same model."""
    sim = simulation(SMALL, 0, "auto", None, 0)
    loop = pytorch_baseline.ReferenceLoop(SMALL)
    flat = lambda module: torch.cat([p.detach().reshape(-1) for p in module.parameters()])
    assert torch.equal(flat(loop.model), flat(sim.initial_model()))
    everyone = sim.replaced(cohort=None, rounds=2, evaluate_every=2)
    loop.round(list(range(12)))
    loop.round(list(range(12)))
    torch.testing.assert_close(flat(loop.model), everyone.run(None).x_P, rtol=1e-4, atol=1e-6)


def test_flops_are_those_of_the_products():
    """Per step: two products forward, two for the weights, one for the hidden layer, 2 flops each multiply-add."""
    by_hand = 2 * 3 * (2 * 784 * 8 + 2 * 8 * 10 + 8 * 10) * 2
    assert machine_flops.flops(SMALL) == by_hand


@pytest.mark.slow
def test_a_network_reaches_the_weights_of_the_loop():
    """One round of two clients with few examples, in turn with the loop in another process."""
    found = paired_timing.pair("lenet-cifar", cohort=2, per_client=3, batch=2, rounds=1)
    assert found["difference"] < 1e-3
    assert found["ratio"] > 0
    assert "| 1.00 |" in networks.table_of_networks([{**found, "workload": "lenet-cifar", "ratio": 1.0}])


def test_networks_are_known_by_name():
    assert networks.resolve_network_names([]) == list(NETWORKS)
    assert networks.resolve_network_names(["vgg", "cnn"]) == ["vgg", "cnn"]
    with pytest.raises(ConfigError):
        networks.resolve_network_names(["vgg16"])


def test_a_stack_by_hand_reaches_the_weights_of_the_loop():
    alone, stacked = pytorch_baseline.ReferenceLoop(SMALL), pytorch_baseline.ReferenceStack(SMALL)
    for _ in range(2):
        for loop in (alone, stacked):
            loop.round(list(range(12)))
    torch.testing.assert_close(stacked.params, alone.params, rtol=1e-4, atol=1e-6)
