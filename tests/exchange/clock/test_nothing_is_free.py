"""Time and bits are those that are counted beneath raysim, or the run warns.

Torch counts the operations of client functions. Their arguments and results are measured as they are called.
"""

import copy
import functools
import pickle
import types
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.attention import SDPBackend, sdpa_kernel
from torch.utils.data import DataLoader
from torch.utils.flop_counter import FlopCounterMode

import raysim as rs
from raysim._clients.backends import Own
from raysim._clients.cohort import Cohort
from raysim._exchange.channel import run_client_function
from raysim._experiment import config
from raysim.parts import Compressor, Optimizer, Rule, Table
from tests.rules.every_rule import RULES
from tests.support import invariants
from tests.support.experiments import arrays

pytestmark = pytest.mark.slow

CLIENTS, SGD = 8, rs.optimizers.SGD(lr=0.1)


def network():
    """The first layer has no products, so that the backward pass has exactly twice those of the forward pass."""
    return nn.Sequential(nn.LayerNorm(5), nn.Linear(5, 32), nn.Tanh(), nn.Linear(32, 3))


def experiment(**changes):
    fields = {
        "data": arrays(n=16 * CLIENTS),
        "partition": rs.partitions.IID(clients=CLIENTS),
        "model": network,
        "local": rs.Local(SGD, steps=2, batch_size=8),
        "devices": rs.Devices(flops=1e4),
        "rounds": 2,
        "evaluation": rs.Evaluation(test=0.0),  # whole batches, since padding is computed but takes no time
    }
    if getattr(changes.get("rule"), "needs_public", False):
        fields["public"] = arrays(n=16, seed=1)  # whole batches too
    return rs.Simulation(**(fields | changes))


@pytest.fixture
def beneath(monkeypatch):
    """Operations and bits of all clients, outside measurements."""
    found = types.SimpleNamespace(flops=0, up=0, down={}, kept=[])
    run_block, gradient = run_client_function.run_block, Cohort.gradient

    def counted(cohort, exchange):
        if cohort.measure:
            return run_block(cohort, exchange)
        with sdpa_kernel(SDPBackend.MATH), FlopCounterMode(display=False) as found.counter:
            result = run_block(cohort, exchange)
        found.flops += found.counter.get_total_flops()
        rows = exchange.reduce == "rows" or exchange.group_N is not None
        parts = result.parts[exchange.group_N is not None :]
        found.up += 32 * len(cohort) * sum((part[0] if rows else part).numel() for part in parts)
        inner = [value for given in exchange.shared if isinstance(given, dict) for value in given.values()]
        for value in (*exchange.shared, *inner):
            if isinstance(value, Table) or (isinstance(value, torch.Tensor) and value.dim()):
                size = value.rows_GP[0].numel() if isinstance(value, Table) else value.numel()
                found.kept.append(value)
                found.down |= {(cohort.round, i, id(value)): 32 * size for i in cohort.ids_C}
        return result

    def remembered(cohort, *args, again=False, **kwargs):
        """A real client would keep such a gradient; raysim computes it again to save memory."""
        before = again and found.counter.get_total_flops()
        result = gradient(cohort, *args, again=again, **kwargs)
        found.flops -= again and found.counter.get_total_flops() - before
        return result

    monkeypatch.setattr(run_client_function, "run_block", counted)
    monkeypatch.setattr(Cohort, "gradient", remembered)
    return found


def require_true_time(simulation, beneath, clients=CLIENTS, rel=0.02):
    """2 % are for products outside the network, such as the weighted sum of rows."""
    last = simulation.run(None).metrics.iloc[-1]
    timed = last["computing"] * last["sim_seconds"] * clients * simulation.devices.flops
    assert timed == pytest.approx(beneath.flops, rel=rel)
    assert timed > 0
    return last


CASES = [case for case in RULES if case.id.endswith("-0") or case.id.startswith(("Scaffold", "DESLOC"))]
"""Each rule once, and all examples of those whose options change their messages."""
WAITING = [case for case in CASES if case.values[0].waits and case.id != "DeMo-0"]
"""Without DeMo, whose transform has more products than this network: compressors take no time."""
IN_A_LOOP = ("Averaging-0", "FedGA-0")
"""Counting the operations of a loop is slow, and rules do not know their backend."""


@pytest.mark.parametrize(
    ("rule", "form"),
    [pytest.param(*case.values, "stacked", id=case.id) for case in WAITING]
    + [pytest.param(*case.values, "loop", id=f"{case.id}-loop") for case in WAITING if case.id in IN_A_LOOP],
)
def test_rules(rule, form, beneath):
    simulation = experiment(rule=rule, local=invariants.local_for(rule), execution=rs.Execution(form=form))
    last = require_true_time(simulation, beneath)
    # These encode their messages, or exchange rows that clients keep: tests/rules/test_bits.py has their formulas.
    encodes = isinstance(
        rule, (rs.rules.MajorityVote, rs.rules.SparseLoCo, rs.rules.StreamingDiLoCo, rs.rules.Scaffnew)
    )
    up, down = beneath.up, sum(beneath.down.values())
    if isinstance(rule, rs.rules.DESLOC) and rule.compressor is not None:
        # Everything travels in 16 bits, except the models that workers receive.
        models = 32 * CLIENTS * simulation.rounds * sum(weights.numel() for weights in network().parameters())
        up, down = up / 2, models + (down - models) / 2
    if not (encodes or rule.own_models or isinstance(rule, rs.rules.LocalOnly)):
        assert (last["bits_up"], last["bits_down"]) == (up, down)


@pytest.mark.parametrize("rule", [case for case in CASES if not case.values[0].waits])
def test_asynchronous_rules(rule, beneath, monkeypatch):
    """Clients are alike, so the first ones arrive after one task."""
    counted, tasks = run_client_function.run_block, []

    def of_a_task(cohort, exchange):
        before = beneath.flops
        result = counted(cohort, exchange)
        tasks.append((beneath.flops - before) / len(cohort))
        return result

    monkeypatch.setattr(run_client_function, "run_block", of_a_task)
    simulation = experiment(
        rule=rule, local=invariants.local_for(rule), execution=rs.Execution(form="loop"), rounds=1
    )
    seconds = simulation.run(None).metrics["sim_seconds"].iloc[-1] - getattr(rule, "grace", 0)
    assert seconds * 1e4 == pytest.approx(max(tasks), rel=0.02)


class Extragradient(Optimizer):
    """Takes two gradients, and does not declare it."""

    lr: float = 0.1

    def step(self, objective, x_CP, state, lr):
        loss_C, grad_CP = objective.value_and_grad(x_CP)
        x_CP -= lr * objective.value_and_grad(x_CP - lr * grad_CP)[1]
        return loss_C


# One of each family. Muon's own products exceed this small network's; the clock has no optimiser's arithmetic.
OPTIMIZERS = {
    name: config.examples(config.classes(Optimizer)[name])[0]
    for name in ("SGD", "Adam", "SAM", "Armijo", "MaSS", "PolyakStep", "ScheduleFreeAdamW")
}
LOCALS = {name: {"optimizer": optimizer} for name, optimizer in OPTIMIZERS.items()} | {
    "long search": {"optimizer": rs.optimizers.Armijo(lr=30.0)},
    "own optimiser": {"optimizer": Extragradient()},
    "LBFGS": {"optimizer": functools.partial(torch.optim.LBFGS, lr=0.1, max_iter=3)},
    "accumulated": {"accumulate": 2},
    "short batches": {"batch_size": 7, "steps": 4},
    "all examples": {"batch_size": None},
}


@pytest.mark.parametrize("name", LOCALS)
def test_local_training(name, beneath):
    local = rs.Local(**({"optimizer": SGD, "steps": 2, "batch_size": 8} | LOCALS[name]))
    execution = rs.Execution(form="auto" if local.is_own else "loop")
    require_true_time(experiment(local=local, execution=execution, rounds=1), beneath)


def plain(model, loader, loss=lambda model, x, y: F.cross_entropy(model(x), y)):
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for x, y in loader:
        optimizer.zero_grad()
        loss(model, x, y).backward()
        optimizer.step()


def measuring(model, loader):
    plain(model, loader)
    with torch.no_grad():
        return {"top": float(max(model(x).max() for x, _ in DataLoader(loader.dataset, 16)))}


def from_memory(model, loader):
    x, y = next(iter(DataLoader(loader.dataset, 16)))
    plain(model, [*zip(x.split(4), y.split(4), strict=True)] * 5)


def on_a_copy(model, loader):
    other = pickle.loads(pickle.dumps(model))
    plain(other, loader)
    model.load_state_dict(other.state_dict())


def with_a_teacher(model, loader):
    teacher = copy.deepcopy(model).requires_grad_(False)
    plain(model, loader, lambda model, x, y: F.cross_entropy(model(x) + teacher(x), y))


def two_views(model, loader):
    plain(model, loader, lambda model, x, y: F.cross_entropy(model(x) - model(input=-x), y))


def counting_labels(model, loader):
    prior = torch.cat([y for _, y in loader]).bincount(minlength=3)
    plain(model, loader, lambda model, x, y: F.cross_entropy(model(x) + prior, y))


def wrapped(model, loader):
    plain(nn.Sequential(model, nn.LogSoftmax(1)), loader)


FUNCTIONS = {
    plain: 2,
    measuring: 2,
    from_memory: 20,
    on_a_copy: 2,
    with_a_teacher: 2,
    two_views: 4,
    counting_labels: 2,
    wrapped: 2,
}


@pytest.mark.parametrize("train", FUNCTIONS)
def test_training_functions(train, beneath, monkeypatch):
    # This check calls the function once more. It is raysim's work, and no client's.
    monkeypatch.setattr(Own, "_warn_unless_repeated", lambda *_: None)
    last = require_true_time(experiment(local=rs.Local(train=train, batch_size=8), rounds=1), beneath)
    assert last["local_steps"] == FUNCTIONS[train]


def by_layers(model, loader):
    plain(model, loader, lambda model, x, y: F.cross_entropy(model[3](model[:3](x)), y))


def compiled(model, loader):
    plain(torch.compile(model, backend="eager", fullgraph=True), loader)


@pytest.mark.parametrize("train", [by_layers, compiled])
def test_passes_that_are_not_seen_are_said(train):
    with pytest.warns(UserWarning, match="sees no backward pass"):
        result = experiment(local=rs.Local(train=train, batch_size=8)).run(None)
    assert result.metrics["local_steps"].iloc[-1] == 2


@pytest.mark.parametrize(
    "planned", [{"waiting": rs.devices.Deadline(seconds=1e3)}, {"rule": rs.rules.FedAsync()}]
)
def test_passes_that_a_planned_time_lacks_are_said(planned):
    with pytest.warns(UserWarning, match="These passes take no simulated time"):
        experiment(local=rs.Local(train=measuring, epochs=1, batch_size=8), **planned).run(None)


def gpt():
    import transformers

    sizes = {"n_embd": 16, "n_layer": 2, "n_head": 2, "bos_token_id": 0, "eos_token_id": 0}
    return transformers.GPT2LMHeadModel(transformers.GPT2Config(vocab_size=20, n_positions=12, **sizes))


def resnet():
    return rs.models.ResNet(depth=8, groups=16)


def frozen_body():
    net = nn.Sequential(nn.Linear(5, 200), nn.Tanh(), nn.Linear(200, 200), nn.Tanh(), nn.Linear(200, 3))
    net[:4].requires_grad_(False)
    return net


RNG = np.random.default_rng(0)
TOKENS = (*RNG.integers(0, 20, (2, 16, 12)),) * 2
IMAGES = (RNG.random((16, 3, 32, 32), np.float32), np.arange(16) % 3) * 2


@pytest.mark.parametrize("name", ["adapters", "convolutions", "frozen"])
def test_real_networks(name, beneath):
    data, model = {
        "adapters": lambda: (TOKENS, rs.models.LoRA(rs.models.Custom(gpt), rank=1)),
        "convolutions": lambda: (IMAGES, resnet()),
        "frozen": lambda: (arrays(n=16), frozen_body),
    }[name]()
    fields = {"partition": rs.partitions.IID(clients=1), "execution": rs.Execution(form="loop"), "rounds": 1}
    # 3 %: the clock counts the gradient of the first layer's inputs, as the usual 6 N rule does.
    require_true_time(experiment(data=data, model=model, **fields), beneath, clients=1, rel=0.03)


def by_hand(cohort, x_P, declares):
    batch, rows = cohort.data(), []
    if declares:
        cohort.count(trainings=1)
    for x, y in zip(batch.x_CB, batch.y_CB, strict=True):
        net = cohort.module(x_P)
        plain(net, zip(x.split(8), y.split(8), strict=True))
        rows.append(nn.utils.parameters_to_vector(net.parameters()).detach())
    return torch.stack(rows)


@dataclass(frozen=True)
class ByHand(Rule):
    declares: bool

    def round(self, clients, server):
        return server.at(clients.mean(by_hand, server.x_P, self.declares))


def test_a_rule_that_trains_by_hand_is_warned_and_the_advice_works(beneath):
    assert require_true_time(experiment(rule=ByHand(True)), beneath)["examples_seen"] == 2 * 16 * CLIENTS
    with pytest.warns(UserWarning, match=r"no simulated time.*cohort.count\(trainings=1\)"):
        experiment(rule=ByHand(False)).run(None)


def start_from(cohort, x_P):
    return cohort.train(x_P)


WAYS = {
    "value": lambda server: [start_from, server.x_P],
    "twice": lambda server: [lambda cohort, x_P: cohort.train(server.x_P), server.x_P],
    "only its round": lambda server: [lambda cohort, x_P: cohort.train(x_P + server.round), server.x_P + 0],
    "closure": lambda server: [lambda cohort: cohort.train(server.x_P)],
    "default": lambda server: [lambda cohort, x_P=server.x_P: cohort.train(x_P)],
    "partial": lambda server: [functools.partial(start_from, x_P=server.x_P)],
    "server": lambda server: [lambda cohort, given: cohort.train(given.x_P), server],
    "object": lambda server: [
        lambda cohort, given: cohort.train(given.x),
        types.SimpleNamespace(x=server.x_P),
    ],
    "module": lambda server: [
        lambda cohort, given: cohort.train(given[0].data),
        nn.ParameterList([server.x_P]),
    ],
}


@dataclass(frozen=True)
class Smuggling(Rule):
    way: str

    def round(self, clients, server):
        return server.at(clients.mean(*WAYS[self.way](server)))


@pytest.mark.parametrize("way", [way for way in WAYS if way != "value"])
def test_a_model_costs_the_same_however_it_reaches_clients(way):
    found, right = (experiment(rule=Smuggling(each), rounds=3).run(None).metrics for each in (way, "value"))
    assert right["bits_down"].iloc[-1] > 0
    for column in ("bits_down", "sim_seconds"):
        assert found[column].equals(right[column])


GATHERED = ("TopK", "RandomK")  # PowerSGD shares its factors, which are added


@pytest.mark.filterwarnings("ignore::UserWarning")  # of compressors that do not suit this model
@pytest.mark.parametrize(
    "compressor", [config.examples(kind)[0] for kind in config.classes(Compressor).values()], ids=repr
)
def test_a_ring_adds_dense_messages_on_their_way(compressor):
    star = experiment(uplink=[compressor], rounds=1, devices=rs.Devices(step_seconds=1.0, up=1e3))
    ring = star.replaced(devices=rs.Devices(step_seconds=1.0, up=1e3, collectives=True))
    one, all = (simulation.run(None).metrics["sim_seconds"].iloc[-1] - 2 for simulation in (star, ring))
    gathered = any(name in repr(compressor) for name in GATHERED) and round(one * 1e3) != 32 * 301
    assert all / one == pytest.approx(CLIENTS - 1 if gathered else 2 * (CLIENTS - 1) / CLIENTS)
