"""Adversarial training gives the same results in every form and on every host."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.backends import Loop, Stacked, torch_compiled
from raysim._clients.client_blocks import plan_round
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.worker import ClientWorker, WorkerSetup
from raysim._coordinator.invariants.run_without_evaluation import run_all_rounds
from raysim._coordinator.prepare import prepare
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim._core.interfaces import Objective, Optimizer
from raysim._exchange.channel.requests_and_replies import Exchange
from raysim._exchange.channel.run_client_function import run_exchange_on_worker
from raysim.objectives import Adversarial
from tests.rules.flat import average
from tests.support import invariants
from tests.support.experiments import arrays, digits
from tests.support.personal_models import workers_of
from tests.support.workers import Hosts

SPHERE = {"data": rs.data.UnitSphere(rs.data.Digits()), "model": rs.models.DeepReLU(width=16, depth=2)}


def adversarial(batch_size=8, lr=0.1, **fields):
    """Return an experiment with one epoch of adversarial training, or of plain training without arguments."""
    objective = Adversarial(**fields) if fields else None
    return rs.Local(rs.optimizers.SGD(lr=lr), epochs=1, batch_size=batch_size, objective=objective)


def in_forms(forms, **fields):
    """Return an experiment's results in these forms."""
    return [digits(**fields, execution=rs.Execution(form=f, block=3)).run(None) for f in forms]


@pytest.mark.slow
@pytest.mark.parametrize(
    "fields",
    [
        {"local": adversarial(radius=0.5, norm="l2", steps=3)},
        {"local": adversarial(radius=0.1, steps=3)},
        {"local": adversarial(radius=0.3, norm="sphere", steps=3), **SPHERE},
    ],
    ids=["l2", "linf", "sphere"],
)
def test_forms_agree_on_ragged_clients(fields):
    loop, *others = in_forms(("loop", "stacked", "inplace"), rounds=1, **fields)
    for other in others:
        torch.testing.assert_close(loop.x_P, other.x_P, rtol=1e-4, atol=1e-5)
        np.testing.assert_allclose(loop.metrics["train_loss"][1:], other.metrics["train_loss"][1:], rtol=1e-4)
    plain = digits(rounds=1, **(fields | {"local": adversarial()})).run(None).metrics
    assert (loop.metrics["train_loss"][1:] > plain["train_loss"][1:]).all()
    assert loop.metrics["loss"][0] == pytest.approx(plain["loss"][0], rel=1e-5)


@pytest.mark.slow
@pytest.mark.skipif(not torch_compiled.has_compiler(), reason="torch.compile needs a C++ compiler on a CPU")
@pytest.mark.filterwarnings("ignore")  # torch's compiler warns about itself
def test_compiled_agrees_on_ragged_clients(traced):
    fields = {
        "model": rs.models.Linear(),
        "local": adversarial(batch_size=64, radius=0.5, norm="l2", steps=2),
        "partition": rs.partitions.Dirichlet(clients=8, alpha=1.0),
        "cohort": 3,
    }
    stacked, compiled = in_forms(("stacked", "compiled"), rounds=1, **fields)
    torch.testing.assert_close(stacked.x_P, compiled.x_P, rtol=1e-4, atol=1e-5)


@pytest.mark.slow
def test_attacks_use_the_dropout_of_their_step():
    layers = lambda: [nn.Flatten(), nn.Linear(64, 16), nn.Tanh(), nn.Dropout(0.5), nn.Linear(16, 10)]
    model = rs.models.Custom(lambda: nn.Sequential(*layers()))
    local = adversarial(radius=0.5, norm="l2", steps=3)
    loop, stacked = in_forms(("loop", "stacked"), model=model, local=local, rounds=1)
    torch.testing.assert_close(loop.x_P, stacked.x_P, rtol=1e-4, atol=1e-5)


def naive_l2_pgd(model, x, y, rho, steps):
    at = x.clone()
    for _ in range(steps):
        at.requires_grad_()
        g = torch.autograd.grad(F.cross_entropy(model(at), y, reduction="sum"), at)[0]
        with torch.no_grad():
            at = at + 2 * rho / steps * g / g.norm(dim=1, keepdim=True)
            d = at - x
            at = x + d * (rho / d.norm(dim=1, keepdim=True)).clamp(max=1)
    return at.detach()


@pytest.mark.slow
def test_equals_naive_adversarial_federated_averaging():
    """Madry et al.'s training within FedAvg, one client after the other, with full batches for 4 rounds."""
    attack = Adversarial(radius=0.4, norm="l2", steps=4, random_start=False)
    fields = {
        "data": arrays(),
        "partition": rs.partitions.Sizes(clients=5),
        "model": rs.models.MLP(hidden=(6,), activation="tanh"),
        "local": rs.Local(rs.optimizers.SGD(lr=0.2), steps=3, objective=attack),
        "cohort": None,
        "rounds": 4,
    }
    workers = workers_of(digits(**fields), lambda parameters: torch.optim.SGD(parameters, lr=0.2))
    x_P, clean = workers[0].flat, [worker.x for worker in workers]
    for _ in range(4):
        for worker, x in zip(workers, clean, strict=True):
            worker.flat = x_P
            for _ in range(3):
                worker.x = naive_l2_pgd(worker.model, x, worker.y, 0.4, 4)
                worker.train(1)
        x_P = average([worker.flat for worker in workers], [len(x) for x in clean])
    for result in in_forms(("loop", "stacked", "inplace"), **fields):
        torch.testing.assert_close(result.x_P, x_P, rtol=1e-4, atol=1e-5)


@dataclass(frozen=True)
class Counted(Objective):
    """Adds 1 to the inputs and counts its calls."""

    calls: tuple = ()

    def inputs(self, gradient, x_CB, key_C):
        Counted.seen.append((len(x_CB), key_C.clone()))
        return x_CB + 1


@dataclass(frozen=True)
class Searching(Optimizer):
    """Evaluates the loss at three points, like a line search, and records the batches."""

    lr: float = 0.1

    def step(self, objective, x_CP, state, lr):
        loss_C, grad_CP = objective.value_and_grad(x_CP)
        torch.testing.assert_close(objective.value(x_CP), loss_C, rtol=1e-4, atol=1e-5)
        objective.value(x_CP - lr * grad_CP)
        x_CP.sub_(grad_CP, alpha=lr)
        return loss_C


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked", "inplace"])
def test_a_step_attacks_its_batch_once(form):
    Counted.seen = []
    local = rs.Local(Searching(), steps=3, batch_size=8, objective=Counted())
    digits(local=local, rounds=2, cohort=6, execution=rs.Execution(form=form, block=3)).run(None)
    assert [n for n, _ in Counted.seen] == [3] * (2 * 2 * 3)  # rounds, blocks, steps
    keys = torch.cat([key_C for _, key_C in Counted.seen])
    assert len(keys.unique()) == len(keys)  # each client and step draws anew


@pytest.mark.slow
@pytest.mark.parametrize(
    ("form", "keep"), [("loop", True), ("stacked", False), ("inplace", False), ("inplace", True)]
)
def test_full_gradients_use_the_original_inputs(form, keep):
    Counted.seen = []
    local = rs.Local(rs.optimizers.SGD(lr=0.1), steps=1, objective=Counted(), keep_state=keep)
    sim = digits(local=local, model=rs.models.MLP(hidden=(8,), activation="tanh"))
    dataset, shards = sim.load()
    host = ClientWorker(WorkerSetup(dataset, shards, sim.initial_model(dataset), local, 0, form))
    start_P = host.network.initial()

    def both(cohort, x_P):
        data = cohort.data()
        shifted = Batch(data.x_CB + 1, data.y_CB, data.weight_CB)
        x_CP = x_P.expand(len(cohort), -1).contiguous()
        of = lambda batch: Stacked(host.network).gradient(x_CP, batch)[1]
        pairs = [(cohort.gradient(x_P), of(data)), (cohort.gradient(x_P, step=0), of(shifted))]
        pairs += [(cohort.loss(x_P), Loop(host.network).value(x_CP, data))]
        pairs += [((x_P - cohort.train(x_P)) / 0.1, of(shifted)), (-cohort.update(x_P) / 0.1, of(shifted))]
        for got, expected in pairs:
            torch.testing.assert_close(got, expected, rtol=1e-4, atol=1e-5)
        return x_CP

    plan = plan_round(local, shards, np.arange(30), 0, 5)
    run_exchange_on_worker(host, Exchange(both, (start_P,), plan, "none"))


@pytest.mark.slow
@pytest.mark.parametrize("norm", ["linf", "l2", "sphere"])
def test_bits_do_not_depend_on_actors(norm):
    fields = SPHERE if norm == "sphere" else {}
    ready = prepare(digits(local=adversarial(radius=0.2, norm=norm, steps=3), rounds=3, **fields))
    fleets = LocalWorkerGroup(ready.setup), Hosts(ready.setup, 2)
    invariants.assert_same(*(run_all_rounds(ready, fleet) for fleet in fleets))


# ---- what is refused -------------------------------------------------------------------------------------------


def test_tokens_are_refused():
    x = np.arange(60).reshape(10, 6) % 7
    text = rs.data.Arrays(x_train=x, y_train=x, x_test=x, y_test=x)
    sim = digits(
        data=text,
        partition=rs.partitions.IID(clients=2),
        model=rs.models.CharGRU(embedding=2, hidden=3),
        local=adversarial(radius=0.1),
        cohort=None,
    )
    with pytest.raises(rs.ConfigError, match=r"Local\.objective Adversarial .* tokens \(int64\)"):
        sim.run(None)


def test_the_sphere_needs_inputs_of_length_one():
    with pytest.raises(rs.ConfigError, match=r"norm 1.*UnitSphere"):
        digits(local=adversarial(radius=0.1, norm="sphere")).run(None)
