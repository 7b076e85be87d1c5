"""Compressed SGD with line search (CSGD-ASSS), and line searches in the engine."""

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._clients.backends import BACKENDS, Backend, torch_compiled
from raysim._clients.backends.local_step import BatchObjective
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.regularisers import Term
from raysim._clients.training.training_inputs_and_result import LocalStep
from raysim._coordinator.run_driver import start_standalone_coordinator
from raysim._core.losses import CrossEntropy
from raysim.optimizers import Armijo, PolyakStep
from tests.compressors.senders import largest
from tests.optimizers.clients_by_hand import WithLoss, naive_search
from tests.support.experiments import arrays, digits

GEN = torch.Generator().manual_seed(0)


# ---- CSGD-ASSS -----------------------------------------------------------------------------------------------


class Quadratic:
    """f(x) = ½ xᵀAx with a random basis and eigenvalues log-spaced in [1, 10], a single row.

    It starts so far out that gradients do not get too small to search along.
    """

    def __init__(self, d):
        rng = np.random.Generator(np.random.PCG64(0))
        q, _ = np.linalg.qr(rng.standard_normal((d, d)))
        self.a = torch.from_numpy(q @ np.diag(np.logspace(0, 1, d)) @ q.T)
        self.start = torch.from_numpy(1e40 * rng.standard_normal((1, d)))

    def value(self, x_1P):
        return 0.5 * ((x_1P @ self.a) * x_1P).sum(1)

    def value_and_grad(self, x_1P):
        return self.value(x_1P), x_1P @ self.a

    def picked(self, index_A):
        return self


def compressed(d, k, scale):
    """f(x_T) / f(x_0) of top-k with memory on our search's steps: x - y is what the search would change."""
    objective, optimizer = Quadratic(d), Armijo(lr=0.1, scale=scale)
    x, memory = objective.start.clone(), torch.zeros(1, d, dtype=torch.float64)
    state, first, ratio = optimizer.init(x), objective.value(x), 1.0
    for _ in range(2000):
        y = x.clone()
        optimizer.step(objective, y, state, 0.1)
        memory += x - y
        sent = torch.from_numpy(largest(memory[0].numpy(), k))
        x, memory = x - sent, memory - sent
        ratio = (objective.value(x) / first).item()
        if not 1e-31 < ratio < 1e100:
            break
    return ratio


@pytest.mark.slow
@pytest.mark.parametrize(
    ("d", "k", "scale"),
    [(5, 1, 0.5), (100, 10, 0.2), (20, 20, 1.0)],
)
def test_scaled_steps_converge_through_top_k_with_memory(d, k, scale):
    """As unscaled ones do where nothing is left out."""
    assert compressed(d, k, scale) < 1e-30


@pytest.mark.slow
def test_unscaled_steps_diverge_through_top_k_with_memory():
    """The memory delays what is sent by about d/k steps, for which Armijo's steps are too long."""
    assert not compressed(20, 1, 1.0) < 1e3


def by_hand(sim, lr, scale, k):
    """Every worker searches on its batch, adds its memory, sends its k largest; in torch, one after the other."""
    workers = WithLoss(sim)
    x, number = workers.start, len(workers.shares)
    memory, alphas = [torch.zeros_like(x) for _ in range(number)], [lr / 1.2] * number
    for round in range(sim.rounds):
        total = torch.zeros_like(x)
        for j in range(number):
            [batch] = workers.batches(j, round)
            value = lambda at, j=j, batch=batch: workers.value(j, at, batch)
            g = workers.gradient(j, x, batch)
            alphas[j], _ = naive_search(value, x, g, 1.2 * alphas[j])
            memory[j] += scale * alphas[j] * g
            sent = torch.from_numpy(largest(memory[j].numpy(), k))
            memory[j] -= sent
            total += sent
        x = x - total / number
    return x


@pytest.mark.slow
def test_csgd_asss_equals_workers_by_hand():
    top, optimizer = rs.compressors.TopK(fraction=0.1), Armijo(lr=1.0, scale=0.3)
    sim = digits(
        data=arrays(),  # no two inputs alike, whose gradients would be candidates of one size
        partition=rs.partitions.IID(clients=5),
        model=rs.models.MLP(hidden=(12,), activation="tanh"),
        local=rs.Local(optimizer=optimizer, steps=1, batch_size=8, shuffle=False, keep_state=True),
        rule=rs.rules.Averaging(weighting="uniform"),
        cohort=None,
        rounds=20,
        uplink=(rs.compressors.Feedback(top),),
    )
    result = sim.run(None)
    expected = by_hand(sim, 1.0, 0.3, round(0.1 * len(result.x_P)))
    torch.testing.assert_close(result.x_P, expected, rtol=1e-3, atol=1e-4)
    assert result.metrics["evaluations"].max() > 1


# ---- the engine ----------------------------------------------------------------------------------------------


def case(kind):
    """The network in every form, rows, and a batch: plain, padded, or with dropout."""
    middle = [nn.Dropout(0.5)] if kind == "dropout" else []
    module = nn.Sequential(nn.Linear(6, 5), nn.Tanh(), *middle, nn.Linear(5, 3))
    task = NetworkFunction(module, CrossEntropy())
    weight = torch.rand(4, 7, generator=GEN) if kind == "padded" else None
    key_C = torch.arange(4) if kind == "dropout" else None
    labels = torch.randint(0, 3, (4, 7), generator=GEN)
    batch = Batch(torch.randn(4, 7, 6, generator=GEN), labels, weight, key_C)
    forms = ["loop", "stacked", "compiled"] + ["inplace"] * (task.chain is not None)
    x_CP = task.initial() + 0.1 * torch.randn(4, task.P, generator=GEN)
    return {form: BACKENDS[form](task) for form in forms}, x_CP, batch


@pytest.mark.parametrize("kind", ["plain", "padded", "dropout"])
def test_value_has_the_bits_of_the_gradients_loss(kind):
    """To the bit, or a search could never accept a short step; and dropout is the same at every trial."""
    forms, x_CP, batch = case(kind)
    for form in forms.values():
        value_C = form.value(x_CP, batch)
        assert torch.equal(value_C, form.gradient(x_CP, batch)[0])
        torch.testing.assert_close(value_C, forms["loop"].value(x_CP, batch))


@pytest.mark.parametrize("kind", ["plain", "padded", "dropout"])
@pytest.mark.parametrize("shared", [False, True])
def test_picked_clients_have_their_own_examples_keys_and_terms(kind, shared):
    forms, x_CP, batch = case(kind)
    linear = torch.randn(x_CP.shape[1] if shared else x_CP.shape, generator=GEN)
    term = Term(0.7 if shared else torch.rand(4, 1, generator=GEN), linear)
    index_A = torch.tensor([1, 3])
    for form in forms.values():
        objective = BatchObjective(form, batch, LocalStep(Armijo(lr=1.0), 1.0, term))
        value_A = objective.picked(index_A).value(x_CP[index_A])
        torch.testing.assert_close(value_A, objective.value(x_CP)[index_A])


def some(optimizer, block=3, form="auto", keep=True, **changes):
    local = rs.Local(optimizer=optimizer, epochs=1, batch_size=8, keep_state=keep)
    fields = {"local": local, "rounds": 3, "evaluate_every": 1}
    return digits(**(fields | {"execution": rs.Execution(form=form, block=block)} | changes))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("optimizer", "form"),
    [
        (Armijo(lr=1.0), "inplace"),
        (Armijo(lr=1.0), "compiled"),
        (PolyakStep(lr=1.0, growth=1.5), "stacked"),
        (PolyakStep(lr=1.0, growth=1.5), "inplace"),
    ],
)
def test_forms_agree_on_ragged_clients(optimizer, form, monkeypatch):
    """A search is never compiled: in that form it runs stacked, at once.

    Steps are compared in the first round: rounding decides those of a client that has learnt its examples by heart.
    """
    if form == "compiled":
        monkeypatch.setattr(torch_compiled, "has_compiler", lambda: True)
    one, other = (some(optimizer, form=f, rounds=2).run(None) for f in ("loop", form))
    torch.testing.assert_close(one.x_P, other.x_P, rtol=1e-3, atol=1e-4)
    for name in optimizer.reported:
        assert one.metrics[name][1] == pytest.approx(other.metrics[name][1], rel=1e-3)


def aligned():
    """A network whose layers all begin at a cache line, so that products round alike wherever a row lies."""
    return nn.Sequential(
        nn.Flatten(), nn.Linear(64, 16, bias=False), nn.Tanh(), nn.Linear(16, 10, bias=False)
    )


def played(sim, rounds=2, look=False):
    """What every client's training changes in each round, [rounds, C, P], and the coordinator's reports."""
    coordinator = start_standalone_coordinator(sim)
    server, rows, told = coordinator.server, [], []
    for r in range(rounds):
        clients = coordinator.clients(plan=coordinator.prepared.plan(r))
        if look:
            clients.rows(changed, server.x_P, measure=True)
        delta_CP = clients.rows(changed, server.x_P)[torch.from_numpy(clients.ids).argsort()]
        rows.append(delta_CP)
        told.append({k: v[clients.ids.argsort()] for k, v in clients.reports.items()})
        server = server.at(server.x_P + delta_CP.mean(0))
    return torch.stack(rows), told


def changed(cohort, x_P):
    return cohort.update(x_P).clone()


def assert_same(one, other):
    """Two plays that agree to the last bit."""
    (rows_RCP, told), (other_RCP, other_told) = one, other
    assert torch.equal(rows_RCP, other_RCP)
    for a, b in zip(told, other_told, strict=True):
        assert all(np.array_equal(a[name], b[name]) for name in a)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked", "inplace"])
def test_searches_have_the_same_bits_in_any_block(form):
    fields = {"partition": rs.partitions.IID(clients=8), "cohort": None}
    fields |= {"model": rs.models.Custom(factory=aligned)}
    fields |= {"local": rs.Local(optimizer=Armijo(lr=4.0), steps=3, batch_size=8, keep_state=True)}
    runs = [played(some(Armijo(lr=4.0), block, form, **fields)) for block in (1, 3, 8)]
    assert len(np.unique(runs[0][1][0]["evaluations"])) > 1  # some searched longer than others
    for run in runs[1:]:
        assert_same(run, runs[0])


@pytest.mark.slow
@pytest.mark.parametrize("keep", [False, True])
def test_measurements_do_not_change_step_sizes(keep):
    sim = some(Armijo(lr=1.0), keep=keep, cohort=None)
    assert_same(played(sim), played(sim, look=True))


@pytest.mark.parametrize("keep", [False, True])
def test_lr_is_the_first_trial_and_counters_restart_each_round(keep):
    """So short a step is always accepted: one evaluation a step, and α grows from where the search began."""
    lr = rs.schedules.Step(lr=1e-3, every=1, factor=0.1)
    local = rs.Local(optimizer=Armijo(lr=lr, growth=1.5), steps=2, batch_size=8, keep_state=keep)
    metrics = some(Armijo(lr=lr), local=local, cohort=None).run(None).metrics
    begins = [1e-3, 1e-3 * 1.5**2, 1e-3 * 1.5**4] if keep else [1e-3, 1e-4, 1e-5]
    np.testing.assert_allclose(metrics["step"][1:], np.array(begins) * 1.5, rtol=1e-5)
    assert metrics["evaluations"][1:].tolist() == pytest.approx([2, 2, 2])


@pytest.mark.slow
@pytest.mark.parametrize("keep", [False, True])
def test_reports_are_complete_after_running_out_of_memory(monkeypatch, keep):
    sim, real = some(Armijo(lr=1.0), 6, "loop", keep, rounds=2), Backend.train
    expected = sim.run(None).metrics

    def train(self, training):
        if len(training.x_CP) > 2:
            raise RuntimeError("[enforce fail at alloc_cpu.cpp] DefaultCPUAllocator: can't allocate memory")
        return real(self, training)

    monkeypatch.setattr(Backend, "train", train)
    with pytest.warns(UserWarning, match=r"Out of memory .* clients"):
        metrics = sim.run(None).metrics
    for name in ("step", "evaluations"):
        np.testing.assert_allclose(metrics[name][1:], expected[name][1:], rtol=1e-3)
