"""Impossible sizes are refused before memory is allocated."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.hardware import memory_estimate
from tests.support.experiments import digits

IID, SGD = rs.partitions.IID, rs.optimizers.SGD
SPARSE = rs.partitions.Dirichlet(clients=10**8, alpha=1.0, min_examples=0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"data": rs.data.Digits(copies=10**9)}, "The data Digits"),
        ({"data": rs.data.Quadratic(clients=10**12)}, "The data Quadratic"),
        ({"data": rs.data.Quadratic(dimension=10**8, examples=10**8)}, "The data Quadratic"),
        ({"data": rs.data.Logistic(examples=2**62)}, "The data Logistic"),
        ({"data": rs.data.Teacher(width=10**12)}, "The data Teacher"),
        ({"data": rs.data.GaussianRegression(examples=10**12)}, "The data GaussianRegression"),
        ({"data": rs.data.ComponentDecoupled(test=10**12)}, "The data ComponentDecoupled"),
        ({"data": rs.data.UnitSphere(rs.data.Digits(copies=10**9))}, "The data UnitSphere"),
        ({"partition": IID(clients=10**8)}, "IID needs at least 100000000 training examples"),
        ({"partition": SPARSE}, "Dirichlet needs at least 100000000 training examples"),
        ({"local": rs.Local(SGD(lr=0.1), steps=10**13)}, "Local.steps"),
        ({"local": rs.Local(SGD(lr=0.1), epochs=2**62, batch_size=8)}, "Local.epochs"),
        ({"model": rs.models.MLP(hidden=(10**12,))}, "The model MLP"),
        ({"model": rs.models.MLP(hidden=(2**62,))}, "The model MLP"),
        ({"model": rs.models.MLP(hidden=(10**6, 10**6))}, "The model MLP"),
        ({"model": rs.models.TwoLayer(width=10**13)}, "The model TwoLayer"),
        ({"model": rs.models.CNN(hidden=10**12)}, "The model CNN"),
    ],
)
def test_parts_too_large_for_memory_are_refused(changes, said):
    sim = digits(cohort=None, partition=IID(clients=3)).replaced(**changes)
    with pytest.raises(rs.ConfigError) as error:
        sim.initial_model(sim.load()[0])
    assert said in str(error.value)


@pytest.mark.slow
@pytest.mark.parametrize("largest", [10**12, 2**62, 2**63 - 2])
def test_labels_beyond_any_output_layer_are_refused(largest):
    x, y = np.zeros((12, 3), np.float32), np.array([0, 1, largest] * 4)
    with pytest.raises(rs.ConfigError, match=r"largest label .* classes.* 3 occur"):
        rs.data.Arrays(x, y, x, y)
    sim = digits(data=rs.data.Arrays(x, y, x, y, classes=largest + 1), partition=IID(clients=3), cohort=3)
    with pytest.raises(rs.ConfigError, match=r"outputs|classes|labels"):
        sim.run(None)


def test_too_many_clients_are_refused_before_the_topology_is_built():
    gossip = rs.rules.Gossip(topology=rs.topologies.StaticExponential())
    with pytest.raises(rs.ConfigError, match=r"2,147,483,648 clients.*100,000,000"):
        digits(partition=rs.partitions.ByGroup(clients=2**31), rule=gossip, cohort=None)
    with pytest.raises(rs.ConfigError, match=r"clients.*100,000,000"):
        digits(partition=IID(clients=2**62), cohort=None)


def test_a_depth_of_millions_is_refused_by_its_field():
    with pytest.raises(rs.ConfigError, match=r"DeepReLU.depth .* 1000"):
        rs.models.DeepReLU(depth=2**62)


def test_the_size_check_does_not_change_a_network(monkeypatch):
    sim = digits(model=rs.models.MLP(hidden=(200,)))
    plain = sim.initial_model()
    monkeypatch.setattr("raysim._clients.hardware.network_size.UNCOUNTED", 100)
    before = torch.get_rng_state()
    looked = sim.initial_model()
    assert torch.equal(before, torch.get_rng_state())
    for a, b in zip(plain.parameters(), looked.parameters(), strict=True):
        assert torch.equal(a, b)


def test_other_errors_pass_unchanged():
    with pytest.raises(ValueError, match="mine"), memory_estimate.explain_out_of_memory("It", "Do."):
        raise ValueError("mine")
    said = r"It is too large for this machine \(out of memory\). Do."
    with pytest.raises(rs.ConfigError, match=said), memory_estimate.explain_out_of_memory("It", "Do."):
        raise MemoryError


def test_extreme_numbers_in_graphs_and_clipping():
    graph = rs.rules.Gossip(topology=rs.topologies.ErdosRenyi(probability=1e-50))
    with pytest.raises(rs.ConfigError, match=r"ErdosRenyi.*connected.*probability"):
        digits(partition=IID(clients=4), cohort=None, rule=graph)
    for noise in (1e6, 1e30):
        clip = rs.privacy.AdaptiveClip(initial=3.0, noise=noise)
        assert digits(uplink=(clip,), rounds=2).run(None).status in ("finished", "diverged")
