"""Networks, batches and windows that cannot fit are refused before they fill the memory, and others are unchanged."""

import functools
import os
import threading

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._clients.hardware import memory_estimate, network_size
from raysim._coordinator.prepare import prepare
from raysim._tools.doctor.explain_backend import examine
from raysim._tools.planning import measure_rounds, predicting
from tests.support.experiments import digits

M = rs.models
LANGUAGE_MODELS = [M.Decoder(), M.Transformer(), M.CharLSTM()]


@pytest.fixture(autouse=True)
def small_machine(monkeypatch):
    monkeypatch.setattr(memory_estimate, "physical", lambda: 2e8)


@pytest.fixture
def language(tmp_path):
    (np.arange(200_000) % 50).astype(np.uint16).tofile(tmp_path / "train.bin")

    def experiment(model, vocabulary=64, length=16, batch=1):
        return rs.Simulation(
            data=rs.data.Corpus(str(tmp_path / "train.bin"), vocabulary, length, test_tokens=length),
            partition=rs.partitions.IID(2),
            model=model,
            local=rs.Local(rs.optimizers.SGD(0.1), steps=1, batch_size=batch),
            placement=rs.Placement(device="cpu"),
            rounds=1,
        )

    return experiment


def refused_everywhere(sim, said):
    with pytest.raises(rs.ConfigError, match=said) as error:
        sim.run(None)
    assert str(error.value) in str(examine(sim, here=True))
    with pytest.raises(rs.ConfigError, match=said):
        measure_rounds.calibrate(sim, ray=False)


def layers(**options):
    return nn.Sequential(*(nn.Linear(1000, 1000, bias=False, **options) for _ in range(100)))


def of(make):
    return nn.ParameterList(make(1000, 1000) for _ in range(100))


WAYS = {
    "layers": layers,
    "frozen": lambda: layers().requires_grad_(False),
    "on a device": lambda: layers(device="cpu"),
    "moved": lambda: layers().to("cpu"),
    "copies": lambda: nn.TransformerDecoder(nn.Linear(1000, 1000, bias=False), 100),
    "drawn": lambda: of(torch.randn),
    "legacy": lambda: of(lambda *shape: nn.init.xavier_uniform_(torch.Tensor(*shape))),
    "one tensor": lambda: nn.ParameterList([torch.ones(size=(10_000, 10_000))]),
}


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
def test_a_users_network_is_counted_before_it_is_built(way):
    built = []

    def network():
        built.append(WAYS[way]())
        return built[0]

    sim = digits(model=M.Custom(network))
    for use in (sim.initial_model, lambda: prepare(sim)):
        with pytest.raises(rs.ConfigError, match="100,000,000 parameters"):
            use()
    assert not built


@pytest.mark.slow
def test_a_deep_decoder_is_refused(language):
    refused_everywhere(language(M.Decoder(width=512, depth=40)), r"128,\d+,\d+ parameters")


def test_counting_leaves_no_trace(monkeypatch, capfd):
    def weights():
        rng = np.random.default_rng(0)

        @functools.cache
        def network():
            net = nn.Sequential(nn.Linear(64, 100), nn.Linear(100, 10))
            nn.init.constant_(net[1].bias, rng.normal())
            os.write(1, b"built ")
            return net

        sim = digits(model=M.Custom(network))
        return torch.cat([p.flatten() for _ in range(2) for p in sim.initial_model().parameters()])

    with monkeypatch.context() as patched:
        patched.setattr(os, "fork", lambda: pytest.fail("a small network was counted"))
        plain = weights()
    monkeypatch.setattr(network_size, "UNCOUNTED", 100)
    assert torch.equal(weights(), plain)
    assert capfd.readouterr().out == "built built "


def test_a_count_that_hangs_is_given_up(monkeypatch):
    monkeypatch.setattr(network_size, "UNCOUNTED", 100)
    monkeypatch.setattr(network_size, "PATIENCE", 0.1)
    lock = threading.Lock()

    def network():
        with lock:
            return nn.Linear(64, 10)

    assert digits(model=M.Custom(network)).initial_model().weight.is_cpu


def bigram():
    return nn.Sequential(nn.Embedding(5000, 2), nn.Linear(2, 5000))


@pytest.mark.parametrize("model", [M.Decoder(), bigram], ids=["built in", "own"])
def test_the_scores_of_a_long_window_are_refused(language, model):
    refused_everywhere(language(model, 5000, length=10_000), "1 window of 10,000 tokens")


def test_the_activations_of_long_windows_are_refused(language):
    refused_everywhere(language(M.Decoder(), length=2500, batch=32), "32 windows of 2,500 tokens")


def test_attention_that_is_written_out_is_refused(language):
    refused_everywhere(language(M.Transformer(), length=1200), "Checking .* windows of 1,200 tokens")


@pytest.mark.slow
def test_a_huge_batch_is_refused_and_the_advice_works(language):
    sim = language(bigram, 5000, batch=500)
    with pytest.raises(rs.ConfigError, match=r"A step on 500 windows.*accumulate"):
        sim.run(None)
    assert "A step on 500 windows" in str(examine(sim, here=True))
    assert sim.replaced({"local.batch_size": 25, "local.accumulate": 2}).run(None).status == "finished"
    with pytest.warns(UserWarning, match="300 windows .* may need"):
        prepare(language(bigram, 5000, batch=300)).require_step()


@pytest.mark.slow
def test_a_plan_holds_a_huge_batch_to_the_machine_that_it_is_for(language, monkeypatch):
    monkeypatch.setitem(measure_rounds.FLOPS, "cpu", 1e6)
    sim = language(bigram, 5000, batch=10**9)
    facts = measure_rounds.calibrate(sim, ray=False, rounds=1, seconds=0)
    found = predicting.predict_run(sim, facts, predicting.local_cluster_spec(), per_node=1)
    assert found.memory.actor_bytes >= facts.step_bytes > 4 * 100_000 * 5000


@pytest.mark.slow
@pytest.mark.parametrize("model", LANGUAGE_MODELS, ids=str)
def test_autograd_keeps_more_than_a_step_is_said_to_need(language, model):
    ready = prepare(language(model, batch=10**9))
    kept = {}

    def keep(tensor):
        kept[tensor.untyped_storage().data_ptr()] = tensor.untyped_storage().nbytes()
        return tensor

    with torch.autograd.graph.saved_tensors_hooks(keep, lambda tensor: tensor):
        ready.setup.module(torch.zeros(8, 16, dtype=torch.int64)).log_softmax(-1)
    weights = {p.untyped_storage().data_ptr() for p in ready.setup.module.parameters()}
    each = sum(n for at, n in kept.items() if at not in weights) / 8
    assert 3 * 4 * 16 * 64 < ready.least_step / ready.batch < each
