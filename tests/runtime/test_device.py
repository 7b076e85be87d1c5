"""Which device trains the clients, what the run says about it, and which GPUs and actors it could use."""

import os

import pytest
import torch
from torch import nn

import raysim as rs
from raysim.core.plugin import ConfigError
from raysim.runtime import device
from raysim.runtime.prepare import prepare
from tests.experiments import digits

ROUNDS = rs.Local(rs.optimizers.SGD(lr=0.1), steps=10, batch_size=32)
LARGE = {
    "model": rs.models.MLP(hidden=(512, 512)),
    "local": ROUNDS,
    "cohort": 30,
    "execution": rs.Execution(),
}


class OwnOptimizer(rs.optimizers.SGD):
    """Code of a user."""


@pytest.fixture
def gpu(monkeypatch):
    """A machine with two GPUs, as torch reports it, on which every network computes."""
    from types import SimpleNamespace

    size = 16e9
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(device, "gpus_around", lambda: 2)
    monkeypatch.setattr(torch.cuda, "mem_get_info", lambda: (size, size))
    monkeypatch.setattr(torch.cuda, "get_device_properties", lambda i: SimpleNamespace(total_memory=size))
    monkeypatch.setattr(device, "failure_on", lambda *_: "")


def test_a_gpu_is_taken_for_large_rounds(gpu, monkeypatch):
    large = digits(**LARGE)
    ready = prepare(large)
    assert (ready.device, ready.form) == ("cuda", "stacked")
    assert any("placement.actors=2" in text for text in device.advice(ready))
    assert prepare(digits()).device == "cpu"  # some milliseconds
    fused = large.replaced(execution=rs.Execution(form="fused"))  # runs on CPUs alone
    assert prepare(fused).device == "cpu"
    assert prepare(large.replaced(placement=rs.Placement(device="cpu"))).device == "cpu"


def test_experiments_that_may_fail_on_a_gpu_stay_on_the_cpu(gpu, monkeypatch):
    own = digits(**LARGE | {"local": rs.Local(OwnOptimizer(lr=0.1), steps=10, batch_size=32)})
    assert prepare(own).device == "cpu"
    assert "local.optimizer" in prepare(own).unused
    monkeypatch.setattr(torch.cuda, "mem_get_info", lambda: (1e6, 16e9))
    assert prepare(digits(**LARGE)).device == "cpu"


def test_a_resumed_run_stays_on_its_kind_of_device(gpu, monkeypatch):
    sim, on_cpu = digits(**LARGE), {"form": "fused", "block": 3}
    began = lambda name: {"origin": {"machine": {"gpu": name}}}
    ready = prepare(sim, on_cpu)  # an earlier release recorded no GPU
    assert (ready.device, ready.form, ready.block) == ("cpu", "fused", 3)
    ready = prepare(sim, began("NVIDIA H200") | on_cpu | {"device": "cpu"})  # and went on on a laptop
    assert (ready.device, ready.form) == ("cuda", "stacked")
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    ready = prepare(sim, began("NVIDIA H200") | {"form": "stacked", "block": 30, "device": "cuda"})
    assert ready.device == "cpu"
    assert ready.form != "stacked"
    with pytest.raises(ConfigError):
        prepare(sim.replaced(placement=rs.Placement(device="cuda")))


def test_the_layers_of_a_network_decide_how_much_work_it_is():
    from raysim.engine.gpu_choice import operations
    from raysim.network.function import NetworkFunction

    class Recurrent(nn.Module):
        def __init__(self):
            super().__init__()
            self.layer = nn.LSTM(8, 16, batch_first=True)

        def forward(self, x):
            return self.layer(x.flatten(1).unflatten(1, (8, 8)))[0][:, -1]

    dataset, _ = digits().load()
    count = lambda net: operations(NetworkFunction(net, dataset.loss), dataset)
    image = nn.Sequential(nn.Conv2d(1, 4, 3, padding=1), nn.Flatten(), nn.Linear(256, 10))
    few, flops = count(image)
    assert flops == 2 * (64 * 4 * 9 + 256 * 10)
    many, flops = count(Recurrent())
    assert flops == 2 * 8 * 4 * 16 * (8 + 16)
    assert many > 8 > few


@pytest.mark.parametrize(
    ("place", "words"),
    [
        ({}, "on the CPU"),
        ({"actors": 2}, "on 2 actors, CPU"),
        ({"actors": 8, "gpus_per_actor": 1.0}, "on 8 actors with a GPU each"),
        ({"actors": 4, "gpus_per_actor": 0.25}, "on 4 actors with 0.25 GPU each"),
    ],
)
def test_what_computes(place, words):
    ready = prepare(digits(placement=rs.Placement(**place)))
    assert device.computes(ready, []) == words


def test_a_buffer_that_leaves_actors_without_work_is_told():
    fields = {
        "cohort": 20,
        "execution": rs.Execution(block=5),
        "placement": rs.Placement(actors=4, device="cpu"),
    }
    advice = lambda rule: " ".join(device.advice(prepare(digits(rule=rule, **fields))))
    assert "2 of 4 actors have no work: a round has 2 blocks" in advice(rs.rules.FedBuff(buffer=8))
    assert "or more clients in a round" in advice(rs.rules.FedBuff(buffer=2))
    assert advice(rs.rules.FedBuff(buffer=20)) == advice(rs.rules.FedAsync()) == ""


def test_advice_for_gpus_and_actors_without_work(gpu, monkeypatch, tmp_path):
    advice = lambda **place: " ".join(
        device.advice(prepare(digits(**LARGE, placement=rs.Placement(**place))))
    )
    assert "gpus_per_actor=1" in advice(actors=2)
    assert "execution.block=" in advice(actors=16, device="cpu")
    assert advice(actors=30, gpus_per_actor=1.0) == ""
    assert "2 of 32 actors" in advice(actors=32, gpus_per_actor=1.0)
    shared = {"actors": 4, "gpus_per_actor": 0.5}
    assert "MPS" in advice(**shared)
    (tmp_path / "control").touch()
    monkeypatch.setitem(os.environ, device.MPS[0], str(tmp_path))
    assert advice(**shared) == ""
