"""Gradients on all examples of unequal clients, from the compiled loops: against autograd, and under the laws."""

import functools
import json

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.backends import fused_numba
from raysim._clients.cohort import Cohort
from raysim._clients.hardware.threads import threads
from raysim._clients.worker import ClientWorker
from raysim._coordinator.prepare import prepare
from raysim._experiment.storage.manifest import add_format_and_digest
from tests.clients.numba_kernels.wide_perceptrons import NETWORKS, SGD, SIZES, ragged, wide
from tests.support import invariants
from tests.support.experiments import same, stop_after
from tests.tuning.stacks import (
    as_stack,
    together,
)

pytestmark = pytest.mark.slow

FEDGA = wide(rule=rs.rules.FedGA(beta=0.05))
OTHERS = {
    "dropout": lambda features, hidden: nn.Sequential(
        nn.Linear(features, hidden), nn.Dropout(), nn.Linear(hidden, 3)
    )
}


@pytest.mark.parametrize("name", NETWORKS | OTHERS)
def test_rows_and_their_sum_are_those_of_autograd(name, monkeypatch):
    monkeypatch.setattr(Cohort, "_all_examples", lambda *_: pytest.fail("a padded batch"))
    sim = ragged(
        functools.partial((NETWORKS | OTHERS)[name], 37, 9), rs.Local(SGD(0.1), epochs=1, batch_size=5), 37
    )
    net = sim.initial_model().eval()
    x, y = (torch.from_numpy(array).split(SIZES) for array in (sim.data.x_train, sim.data.y_train))

    def by_torch(x_P, i):
        nn.utils.vector_to_parameters(x_P, net.parameters())
        return nn.utils.parameters_to_vector(
            torch.autograd.grad(F.cross_entropy(net(x[i]), y[i]), net.parameters())
        )

    with threads(2):
        ready = prepare(sim)
        cohort = Cohort(ClientWorker(ready.setup), ready.plan(0), 0, len(SIZES))
        x_P, weight_C = ready.initial(), torch.linspace(0.5, 2, len(SIZES))
        x_CP = weight_C[:, None] * x_P
        at_one, at_own = cohort.gradient(x_P), cohort.gradient(x_CP)
        torch.testing.assert_close(at_one, torch.stack([by_torch(x_P, i) for i in cohort.ids_C]))
        torch.testing.assert_close(at_own, torch.stack(list(map(by_torch, x_CP, cohort.ids_C))))
        torch.testing.assert_close(cohort.gradient(x_P, weight_C=weight_C), weight_C @ at_one)
    assert cohort.work.passes == 3


def test_threads_hosts_recording_and_data_on_disk_change_no_bit(monkeypatch, tmp_path):
    x, y = (str(tmp_path / f"{name}.npy") for name in "xy")
    np.save(x, FEDGA.data.x_train)
    np.save(y, FEDGA.data.y_train)
    expected_P = FEDGA.run(None).x_P
    for changes in ({"placement.threads": 3}, {"record": "clients"}, {"data": rs.data.OnDisk(x, y, x, y)}):
        assert torch.equal(FEDGA.replaced(changes).run(None).x_P, expected_P), changes
    monkeypatch.setattr("raysim._actors.transport.placement_groups.inline_bytes", lambda: 1 << 30)
    invariants.assert_same_everywhere(FEDGA, tmp_path)


def test_a_stack_has_the_numbers_of_its_runs():
    together([FEDGA.replaced({"rule.beta": beta}) for beta in (0.01, 0.1)])


@pytest.mark.parametrize("is_earlier", [False, True])
def test_a_stored_run_resumes_as_it_began(is_earlier, monkeypatch, tmp_path):
    """Releases up to 7c846e47 always padded."""
    with monkeypatch.context() as patch:
        if is_earlier:
            patch.setattr("raysim._clients.backends.fused_numba.PADDED", np.inf)
        expected = FEDGA.run(None)
        stop_after(patch, 1)
        FEDGA.run(tmp_path / "run")
    for file in (tmp_path / "run").rglob("manifest.json") if is_earlier else ():
        facts = json.loads(file.read_text())
        del facts["network"]["skips_padding"], facts["digest"]
        file.write_text(json.dumps(add_format_and_digest(facts | {"format": 6})))
    assert same(rs.resume(tmp_path / "run", FEDGA), expected)
    assert same(FEDGA.run(None), expected) != is_earlier


@pytest.mark.parametrize("trials", [1, 2])
def test_kept_gradients_save_a_pass_and_change_no_bit(trials, monkeypatch):
    monkeypatch.setattr("raysim._clients.numba_kernels.factored_first_layer.CALLS", 0)
    stack, calls, write = (
        [FEDGA.replaced({"rule.beta": beta}) for beta in (0.01, 0.1)],
        [],
        fused_numba.write_gradients,
    )
    monkeypatch.setattr(fused_numba, "write_gradients", lambda *given: calls.append(1) or write(*given))
    run = lambda: as_stack(stack)[1].x_P if trials == 2 else FEDGA.run(None).x_P
    x_P, once = run(), len(calls)
    monkeypatch.setattr("raysim._clients.backends.gradient_cache.MEMORY", 0)
    assert torch.equal(run(), x_P)
    assert len(calls) == 3 * once > 0
    together(stack)


def test_convolutions_of_equal_clients_save_that_pass_too(monkeypatch):
    network = lambda: nn.Sequential(
        nn.Unflatten(1, (1, 8, 8)), nn.Conv2d(1, 4, 3), nn.ReLU(), nn.Flatten(), nn.Linear(144, 10)
    )
    x = np.random.default_rng(0).standard_normal((83, 64), np.float32)
    y = np.arange(83) % 10
    sim = rs.Simulation(
        data=rs.data.Arrays(x, y, -x, y),
        partition=rs.partitions.IID(clients=4),
        model=rs.models.Custom(network),
        local=rs.Local(SGD(0.1), steps=2, batch_size=5),
        rule=FEDGA.rule,
        rounds=3,
        execution=rs.Execution(form="fused"),
    )
    calls, write = [], fused_numba.write_gradients
    monkeypatch.setattr(fused_numba, "write_gradients", lambda *given: calls.append(1) or write(*given))
    x_P, once = sim.run(None).x_P, len(calls)
    monkeypatch.setattr(fused_numba.Fused, "unpadded_gradient", lambda *_: None)
    assert torch.equal(sim.run(None).x_P, x_P)
    assert len(calls) == 2 * once + sim.rounds
