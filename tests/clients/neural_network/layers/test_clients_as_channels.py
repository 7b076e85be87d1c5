"""A stack that folds its clients into the channels trains as plain PyTorch does, and calls torch's own layers."""

import collections

import pytest
import torch

import raysim as rs
from raysim._clients.neural_network import batch_norm_buffers
from raysim._clients.neural_network.layers import clients_as_channels
from raysim._coordinator.run_driver import start_standalone_coordinator
from tests.support.convolutional import (
    NETWORKS,
    SIZES,
    Words,
    assert_trains_as_pytorch,
    experiment,
    plain_fedavg,
)
from tests.tuning.stacks import held

STACKED = rs.Execution("stacked")


def run(simulation):
    events = []
    result = simulation.run(None, on_event=events.append)
    assert [event.form for event in events if isinstance(event, rs.events.Ready)] == ["stacked"]
    return result


WITH_BATCH_NORM = ("batch norm", "residual", "one layer twice", "series")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "sizes"),
    [
        *((name, "many sizes") for name in NETWORKS),
        *((name, "a few sizes") for name in WITH_BATCH_NORM),
        *((name, "equal") for name in ("residual", "functional")),
    ],
)
def test_a_stack_trains_as_pytorch(name, sizes):
    simulation = experiment(name, sizes, execution=STACKED)
    assert_trains_as_pytorch(run(simulation), plain_fedavg(simulation))


def test_the_judge_notices_statistics_of_all_clients_together():
    simulation = experiment("batch norm", "equal", execution=STACKED)
    together = simulation.replaced({"local.batch_size": 24}, partition=rs.partitions.IID(1))
    with pytest.raises(AssertionError, match="not close"):
        assert_trains_as_pytorch(run(together), plain_fedavg(simulation))


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in NETWORKS if name != "hooked"])
def test_every_network_folds_and_only_many_sizes_are_masked(name, monkeypatch):
    """A stack that fails to fold falls back in silence, and would still pass the test above."""
    calls = collections.Counter()
    for module, function in ((clients_as_channels, "_unfold"), (batch_norm_buffers, "masked_batch_norm")):
        real = getattr(module, function)
        monkeypatch.setattr(module, function, lambda *a, f=function, real=real: calls.update([f]) or real(*a))
    for sizes in ("a few sizes", "many sizes") if name in WITH_BATCH_NORM else ("many sizes",):
        coordinator = start_standalone_coordinator(experiment(name, sizes, execution=STACKED, rounds=1))
        calls.clear()  # of the checks before a run
        coordinator.run()
        assert coordinator.worker_group.worker.backend.folds
        assert calls["_unfold"]
        assert bool(calls["masked_batch_norm"]) == (name in WITH_BATCH_NORM and sizes == "many sizes")


@pytest.mark.slow
@pytest.mark.parametrize("sizes", SIZES)
def test_a_line_search_finds_the_loss_of_its_gradient(sizes):
    coordinator = start_standalone_coordinator(experiment("residual", sizes, execution=STACKED))
    worker, plan = coordinator.worker_group.worker, coordinator.prepared.plan(0)
    batches = worker.batches(plan, 0, len(plan.ids_C))
    batch = batches.at(1)
    x_CP = worker.network.initial() * torch.linspace(1, 2, len(batch.y_CB))[:, None]
    assert torch.equal(worker.backend.value(x_CP, batch), worker.backend.gradient(x_CP, batch)[0])


@pytest.mark.parametrize(
    "layer", [torch.nn.Tanh, lambda: torch.nn.Conv1d(3, 3, 3)], ids=["tanh", "convolution"]
)
def test_a_rules_loss_spares_the_padding_row_of_every_client(layer):
    """Without a margin, FedLC is FedAvg."""
    simulation = experiment(lambda: Words(layer), "equal", rule=rs.rules.FedLC(0), execution=STACKED)
    assert_trains_as_pytorch(run(simulation), plain_fedavg(simulation))


@pytest.mark.slow
def test_vectorised_trials_train_as_pytorch():
    base = experiment("residual", "a few sizes", execution=STACKED)
    simulations = [base.replaced({"local.optimizer.lr": lr}) for lr in (0.02, 0.1)]
    for result, simulation in zip(held(simulations), simulations, strict=True):
        assert_trains_as_pytorch(result, plain_fedavg(simulation))
