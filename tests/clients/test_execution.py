"""The choice of forms and blocks, and fallbacks; ``test_regularisers.py`` compares the forms' results."""

import json
import warnings

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._clients import backend_timing
from raysim._clients.backends import Backend, torch_compiled
from raysim._clients.backends.block_size import choose_block_size
from raysim._clients.client_blocks import plan_round
from raysim._clients.worker import ClientWorker, WorkerSetup
from raysim._coordinator.prepare import prepare
from raysim._coordinator.run_driver import start_standalone_coordinator
from raysim._exchange.channel.requests_and_replies import Exchange
from raysim._exchange.channel.run_client_function import run_exchange_on_worker
from tests.support.experiments import digits, same

MOMENTUM = rs.optimizers.SGD(lr=0.05, momentum=0.9)


def in_blocks(form):
    return rs.Execution(form=form, block=3)


@pytest.mark.slow
@pytest.mark.skipif("not torch_compiled.has_compiler()", reason="torch.compile needs a C++ compiler on a CPU")
@pytest.mark.filterwarnings("ignore")  # torch's compiler warns about itself
def test_compiled_agrees_on_ragged_clients():
    """Clients with one and two steps in every block, so that one function is compiled.

    The only test that generates C++; the others of this form use the fixture ``traced``.
    """
    local = rs.Local(MOMENTUM, epochs=1, batch_size=8, keep_state=True)
    starts, sizes = range(0, 60, 10), (5, 10, 8, 9, 10, 3)
    partition = rs.partitions.Explicit(indices=[range(i, i + n) for i, n in zip(starts, sizes, strict=True)])
    runs = [
        digits(local=local, rounds=2, partition=partition, cohort=None, execution=in_blocks(form)).run(None)
        for form in ("stacked", "compiled")
    ]
    torch.testing.assert_close(runs[0].x_P, runs[1].x_P, rtol=1e-3, atol=1e-4)


@pytest.mark.slow
def test_compiled_falls_back_to_stacked_without_a_compiler(monkeypatch):
    monkeypatch.setattr(torch_compiled, "has_compiler", lambda: False)
    with pytest.warns(UserWarning, match=r"No C\+\+ compiler"):
        result = digits(execution=in_blocks("compiled")).run(None)
    assert same(result, digits(execution=in_blocks("stacked")).run(None))


def form_of(folder):
    return json.loads((folder / "run.json").read_text())["form"]


@pytest.mark.slow
def test_auto_is_a_function_of_the_network(tmp_path):
    cases = {
        "inplace": rs.models.MLP(hidden=(8,)),
        "fused": rs.models.CNN(),
        "loop": lambda: nn.Sequential(nn.Conv2d(1, 4, 3), nn.Softplus(), nn.Flatten(), nn.Linear(144, 10)),
        "stacked": rs.models.Custom(
            factory=lambda: nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.Softplus(), nn.Linear(8, 10))
        ),
    }
    for form, model in cases.items():
        digits(model=model, rounds=1, execution=rs.Execution()).run(tmp_path / form)
        assert form_of(tmp_path / form) == form


@pytest.mark.slow
@pytest.mark.parametrize(
    ("width", "batch", "clients", "norm", "form"),
    [
        (500, 8, 10, nn.LayerNorm, "stacked"),
        (500, 150, 10, nn.LayerNorm, "loop"),
        (5000, 1, 10, nn.LayerNorm, "loop"),
        (8, 8, 3, nn.LayerNorm, "loop"),
        (8, 8, 10, nn.BatchNorm1d, "loop"),
    ],
)
def test_auto_stacks_only_several_small_clients(width, batch, clients, norm, form):
    net = lambda: nn.Sequential(
        nn.Flatten(), nn.Linear(64, width), norm(width), nn.Softplus(), nn.Linear(width, 10)
    )
    local, partition = rs.Local(MOMENTUM, steps=2, batch_size=batch), rs.partitions.IID(clients)
    sim = digits(model=rs.models.Custom(net), local=local, partition=partition, cohort=None)
    assert start_standalone_coordinator(sim.replaced(execution=rs.Execution())).prepared.backend == form


@pytest.mark.parametrize(("batch", "actors", "block"), [(1, 0, 16), (1, 4, 16), (64, 0, 4)])
def test_only_a_cohort_with_work_to_share_is_cut_into_blocks(batch, actors, block):
    sim = digits(
        model=rs.models.Linear(),
        partition=rs.partitions.IID(16),
        local=rs.Local(rs.optimizers.SGD(0.1), steps=4, batch_size=batch),
        cohort=None,
        execution=rs.Execution(),
        placement=rs.Placement(actors=actors),
    )
    assert prepare(sim).block == block


def test_fastest_is_one_of_the_forms(tmp_path, monkeypatch):
    monkeypatch.setattr(
        backend_timing, "_time_choice", lambda _, form, plan: {"loop": 2.0, "stacked": 1.0}.get(form, 3.0)
    )
    digits(rounds=1, execution=rs.Execution(form="fastest")).run(tmp_path / "run")
    assert form_of(tmp_path / "run") == "stacked"


def test_timing_a_form_does_not_change_the_run():
    sim = digits(rounds=2)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        coordinator = start_standalone_coordinator(sim)
    request = backend_timing.TimingRequest(
        ("loop", "stacked", "inplace"), coordinator.prepared.plan(0).part(0, 1)
    )
    assert all(
        0 < seconds < 60 for seconds in coordinator.worker_group.time_backends(request).seconds.values()
    )
    outcome = coordinator.run()
    assert torch.equal(outcome.server.x_P, sim.run(None).x_P)


class Refuser(nn.Module):
    """Branches on a value, which vmap cannot."""

    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(64, 10)

    def forward(self, x):
        out = self.layer(x.flatten(1))
        return out if self.layer.bias.sum() > 0 else 2 * out


@pytest.mark.slow
def test_networks_that_vmap_does_not_support_run_as_a_loop():
    model = rs.models.Custom(factory=Refuser)
    with pytest.warns(UserWarning, match=r"vectorised .*branches.*Refuser\.forward"):
        stacked = digits(model=model, execution=in_blocks("stacked")).run(None)
    assert same(stacked, digits(model=model, execution=in_blocks("loop")).run(None))


def test_inplace_is_refused_for_convolutions():
    with pytest.raises(rs.ConfigError, match=r"'inplace' needs an nn\.Sequential"):
        digits(model=rs.models.CNN(), execution=rs.Execution(form="inplace")).run(None)


@pytest.mark.slow
@pytest.mark.parametrize("kept", [False, True])
def test_training_continues_with_smaller_stacks_when_memory_runs_out(monkeypatch, kept):
    """Training fails for more than two rows at once: the run goes on in stacks that fit, and says so."""
    real = Backend.train

    def train(self, training):
        if len(training.x_CP) > 2:
            raise RuntimeError("[enforce fail at alloc_cpu.cpp] DefaultCPUAllocator: can't allocate memory")
        return real(self, training)

    sim = digits(
        local=rs.Local(MOMENTUM, epochs=1, batch_size=8, keep_state=kept), execution=rs.Execution(block=6)
    )
    expected = sim.run(None)
    monkeypatch.setattr(Backend, "train", train)
    with pytest.warns(UserWarning, match=r"Out of memory .* clients"):
        result = sim.run(None)
    torch.testing.assert_close(result.x_P, expected.x_P, rtol=1e-4, atol=1e-5)


def test_blocks_divide_a_cohort_among_up_to_four_actors():
    for cohort in (16, 64, 100, 1000, 10_000):
        for P in (100, 4_810, 50_890, 2_000_000):
            block = choose_block_size(cohort, P, "cpu")
            assert 1 <= block <= cohort
            assert -(-cohort // block) >= 4
    assert choose_block_size(3, 100, "cpu") == 3
    assert choose_block_size(1000, 100, "cuda", most=10**6) == 1000
    assert choose_block_size(1000, 1 << 19, "cuda", most=10**6) == 500  # a gigabyte of rows
    assert (
        choose_block_size(1000, 1 << 24, "cuda", most=10**6)
        == choose_block_size(1000, 100, "cuda", most=10)
        == 250
    )
    assert choose_block_size(1000, 100, "cpu", most=10) == 10


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "inplace"])
@pytest.mark.parametrize(
    "optimizer", [rs.optimizers.SGD(lr=0.1), rs.optimizers.SGD(lr=0.1, weight_decay=0.1), MOMENTUM]
)
@pytest.mark.parametrize("steps", [{"epochs": 1}, {"steps": 1}, {"steps": 0}])
def test_an_update_is_what_training_changed(form, optimizer, steps):
    sim = digits(
        local=rs.Local(optimizer=optimizer, batch_size=8, **steps), execution=rs.Execution(form=form, block=5)
    )
    dataset, shards = sim.load()
    module = sim.initial_model(dataset)
    host = ClientWorker(WorkerSetup(dataset, shards, module, sim.local, sim.seed, form))
    start_P = host.network.initial()

    def both(cohort, x_P):
        trained = cohort.train(x_P).clone()
        losses = dict(cohort.reports)
        changed = cohort.update(x_P).clone()
        for name, value in losses.items():
            torch.testing.assert_close(cohort.reports[name], value)
        return trained - x_P, changed

    plan = plan_round(sim.local, shards, np.arange(30), 0, 5)
    rows = run_exchange_on_worker(host, Exchange(both, (start_P,), plan, "rows")).rows
    assert len(rows) == 6
    for expected, got in rows:
        torch.testing.assert_close(got, expected, atol=1e-6, rtol=1e-5)
