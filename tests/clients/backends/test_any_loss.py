"""Losses of users and rules in the backend ``fused``, beside plain PyTorch loops."""

import copy
from dataclasses import dataclass
from typing import Any

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim import parts
from raysim._clients.backends import fused_any_loss
from tests.support.experiments import same
from tests.support.random_graph_blocks import residual

pytestmark = pytest.mark.slow

X = torch.randn(50, 1, 6, 6, generator=torch.Generator().manual_seed(0))
Y = X[:, 0, 0, :3].argmax(1)
SHARES = [list(range(a, b)) for a, b in ((0, 14), (14, 24), (24, 34), (34, 41), (41, 47), (47, 50))]
SGD = {"lr": 0.1, "momentum": 0.5, "weight_decay": 0.01}
LAYERS = {
    "perceptron": lambda: [nn.Flatten(), nn.Linear(36, 8), nn.Tanh()],
    "convolutions": lambda: [nn.Conv2d(1, 2, 3), nn.Tanh(), nn.MaxPool2d(2), nn.Flatten()],
    "batch normalisation": lambda: [nn.Conv2d(1, 8, 3), nn.BatchNorm2d(8), nn.Tanh(), nn.AvgPool2d(4), nn.Flatten()],
    "residual": lambda: [nn.Flatten(), nn.Linear(36, 8), nn.LayerNorm(8), residual(8), nn.GELU()],
    "dropout": lambda: [nn.Flatten(), nn.Linear(36, 8), nn.Dropout(0.2), nn.Linear(8, 8), nn.Tanh(), nn.Dropout(0.3)],
    "dropout before tanh": lambda: [nn.Flatten(), nn.Linear(36, 8), nn.Dropout(0.3), nn.Tanh()],
}  # fmt: skip


def network(name):
    with torch.random.fork_rng():
        torch.manual_seed(0)
        return nn.Sequential(*LAYERS[name](), nn.Linear(8, 3))


class Plain:
    """An ordinary network with the methods of ``parts.Net``."""

    def __init__(self, model):
        self.model, self.head, self.features = model, model[-1], model[:-1]
        self.parameters = dict(model.named_parameters())

    def __call__(self, x):
        return self.model(x)

    def features_and_outputs(self, x, before_dropout=False):
        return (z := self.features(x)), self.head(z)


def each(out, y):
    return F.cross_entropy(out, y, reduction="none")


def distilled(net, x, y, shared, share):
    z, out = net.features_and_outputs(x, before_dropout=True)
    return each(out, y) + share * (z - shared.features(x)).square().mean(1) + (out * shared(x)).mean(1)


def decorrelated(net, x, y, shared, share):
    z, out = net.features_and_outputs(x)
    z = z - z.mean(0)
    return each(out, y).mean() + (z.T @ z).square().mean() / len(x)


def mixed(net, x, y, shared, share):
    out = net(0.7 * x + 0.3 * x.flip(0))
    return 0.7 * each(out, y) + 0.3 * each(out, y.flip(0))


def three_passes(net, x, y, shared, share):
    with torch.no_grad():
        target = net(x.flip(3))
    return each(net(x), y).mean() + (net(torch.cat([x.flip(2), -x])) - target.repeat(2, 1)).square().mean()


def penalised(net, x, y, shared, share):
    apart = sum((p - shared.parameters[name]).square().sum() for name, p in net.parameters.items())
    return each(net(x), y) + apart + share * each(net.head(torch.ones(3, 8)), torch.arange(3)).mean()


def writing(net, x, y, shared, share):
    out = net(x.mul_(2))
    out[:, 0] -= share
    return each(out, y)


def by_class(net, x, y, shared, share):
    z, out = net.features_and_outputs(x)
    return each(out, y).mean() + sum(z[y == k].mean(0).square().sum() for k in y.unique()) / 10


def features_alone(net, x, y, shared, share):
    return (net.features(x) - y[:, None]).square().mean(1)


def gradient_penalty(net, x, y, shared, share):
    weights = list(net.parameters.values())
    loss = each(net(x), y).mean() + sum(p.square().sum() for p in weights) / 100
    return loss + sum(g.square().sum() for g in torch.autograd.grad(loss, weights, create_graph=True)) / 10


def unusual_in_a_last_batch(net, x, y, shared, share):
    return (features_alone if len(x) == 2 else mixed)(net, x, y, shared, share)


IN_LOOPS = [distilled, decorrelated, mixed, three_passes, penalised, writing, by_class]
BY_TORCH = [features_alone, gradient_penalty, unusual_in_a_last_batch]


@dataclass(frozen=True)
class WithLoss(parts.Rule):
    function: Any = None
    per_example: bool = False

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(self.work, server.x_P))

    def work(self, cohort, x_P):
        share_C = parts.Each(cohort.ids_C / 5)
        loss = parts.loss(self.function, parts.Frozen(x_P), share_C, per_example=self.per_example)
        return cohort.update(x_P, loss=loss)


def simulation(name, optimizer=None, local=None, backend="fused", **fields):
    optimizer = optimizer or rs.optimizers.SGD(**SGD)
    return rs.Simulation(
        data=rs.data.Arrays(X, Y, X, Y),
        partition=rs.partitions.Explicit(SHARES),
        model=network(name),
        local=rs.Local(optimizer, epochs=2, batch_size=4, shuffle=False, **local or {}),
        execution=rs.Execution(backend, block=6),
        evaluation=rs.Evaluation(test=0.0),  # a plain loop trains on all examples
        rounds=2,
        **fields,
    )


def plain(name, loss, make=lambda weights: torch.optim.SGD(weights, **SGD), clip=None):
    shared = network(name).eval().requires_grad_(False)
    for _ in range(2):
        states = []
        for i, share in enumerate(SHARES):
            model = copy.deepcopy(shared).train().requires_grad_(True)
            optimizer = make(model.parameters())
            for index in 2 * torch.tensor(share).split(4):
                optimizer.zero_grad()
                loss(Plain(model), X[index], Y[index], Plain(shared), i / 5).mean().backward()
                if clip:
                    nn.utils.clip_grad_norm_(model.parameters(), clip)
                optimizer.step()
            states.append(model.state_dict())
        for key, mean in shared.state_dict().items():
            mean.copy_(
                sum(state[key] * len(share) / len(Y) for state, share in zip(states, SHARES, strict=True))
            )
    return {key: t for key, t in shared.state_dict().items() if t.is_floating_point()}


def assert_equal(sim, expected):
    found = sim.run(None).model(client="server").state_dict()
    torch.testing.assert_close({key: found[key] for key in expected}, expected, rtol=1e-5, atol=1e-5)


@pytest.fixture
def by_torch(monkeypatch):
    """The times that the loops have left a network to torch."""
    calls, choose = [], fused_any_loss.AnyLoss._by_torch
    monkeypatch.setattr(fused_any_loss.AnyLoss, "_by_torch", lambda *given: calls.append(1) or choose(*given))
    return calls


@pytest.mark.parametrize("name", list(LAYERS)[:4])
@pytest.mark.parametrize("loss", IN_LOOPS + BY_TORCH)
def test_a_rules_loss(name, loss, by_torch):
    assert_equal(simulation(name, rule=WithLoss(loss)), plain(name, loss))
    assert bool(by_torch) == (loss in BY_TORCH)


@pytest.mark.parametrize("name", list(LAYERS)[:4])
@pytest.mark.parametrize("loss", [distilled, penalised])
def test_padded_batches(name, loss, by_torch):
    assert_equal(simulation(name, rule=WithLoss(loss, per_example=True)), plain(name, loss))
    assert not by_torch


@pytest.mark.parametrize("name", ["dropout", "dropout before tanh"])
@pytest.mark.parametrize("loss", [distilled, decorrelated, three_passes])
def test_dropout_has_the_masks_of_torchs_layers(name, loss, by_torch):
    expected = simulation(name, rule=WithLoss(loss), backend="loop").run(None).model().state_dict()
    assert_equal(simulation(name, rule=WithLoss(loss)), expected)
    assert bool(by_torch) == (name != "dropout" and loss is distilled)


def focal(out, y):
    return (1 - torch.exp(-each(out, y))) ** 2 * each(out, y)


OWN = {
    "of each example": focal,
    "a mean": lambda out, y: F.cross_entropy(out, y, label_smoothing=0.1),
    "weights of classes": nn.CrossEntropyLoss(torch.tensor([1.0, 2.0, 0.5])),
    "a branch": lambda out, y: each(out, y) * (2 if y.max() > 5 else 1),
}


@pytest.mark.parametrize("name", ["perceptron", "batch normalisation"])
@pytest.mark.parametrize("loss", OWN.values(), ids=OWN)
def test_an_experiments_loss(name, loss, by_torch):
    assert_equal(simulation(name, loss=loss), plain(name, lambda net, x, y, *_: loss(net(x), y)))
    assert not by_torch


@pytest.mark.parametrize("loss", [distilled, three_passes, penalised])
def test_adam_and_clipping(loss):
    sim = simulation("residual", rs.optimizers.AdamW(0.01, eps=1e-3), {"clip_norm": 0.5}, rule=WithLoss(loss))
    decay = sim.local.optimizer.weight_decay
    make = lambda weights: torch.optim.AdamW(weights, 0.01, eps=1e-3, weight_decay=decay)
    assert_equal(sim, plain("residual", loss, make, clip=0.5))


O = rs.optimizers
STEPS = {
    "SAM": {"optimizer": O.SAM(0.1)},
    "a line search": {"optimizer": O.Armijo(lr=0.3)},
    "Muon": {"optimizer": O.Muon(0.01)},
    "kept state": {"optimizer": O.Adam(0.01, eps=1e-3), "local": {"keep_state": True}},
    "accumulation": {"local": {"accumulate": 2}},
    "an objective": {"local": {"objective": rs.objectives.Adversarial(0.1)}},
}


@pytest.mark.parametrize("fields", STEPS.values(), ids=STEPS)
@pytest.mark.parametrize("loss", [{"loss": focal}, {"rule": rs.rules.MOON()}], ids=["own", "MOON"])
def test_other_steps_equal_those_of_the_loop(fields, loss):
    expected = simulation("convolutions", backend="loop", **fields | loss).run(None).model().state_dict()
    assert_equal(simulation("convolutions", **fields | loss), expected)


@pytest.mark.parametrize(
    "rule", [rs.rules.FedProx(0.1), rs.rules.FedGA(beta=0.05), rs.rules.Leader(pull=0.1)]
)
def test_terms_pulls_and_gradients_of_an_own_loss(rule):
    expected = (
        simulation("convolutions", backend="loop", loss=focal, rule=rule).run(None).model().state_dict()
    )
    assert_equal(simulation("convolutions", loss=focal, rule=rule), expected)


def test_few_clients_at_once(monkeypatch):
    monkeypatch.setattr(fused_any_loss, "KEPT", 1)
    for loss in (three_passes, unusual_in_a_last_batch):
        assert_equal(
            simulation("batch normalisation", rule=WithLoss(loss)), plain("batch normalisation", loss)
        )


def test_threads_change_no_bit():
    one = simulation("dropout", rule=rs.rules.MOON(), placement=rs.Placement(threads=1))
    assert same(one.run(None), one.replaced(placement=rs.Placement(threads=2)).run(None))


def other_task(name):
    """Return inputs, targets, a network and a loss."""
    S, tokens = nn.Sequential, (X.flatten(1)[:, :5].abs() * 3).long().clamp(max=6)
    with torch.random.fork_rng():
        torch.manual_seed(0)
        body = nn.Flatten(), nn.Linear(36, 8), nn.Tanh()
        return {
            "tokens": (tokens, Y, S(nn.Embedding(7, 4), nn.Flatten(), nn.Linear(20, 3)), focal),
            "numbers": (X, X[:, 0, 0, :2], S(*body, nn.Linear(8, 2)), nn.SmoothL1Loss()),
            "two classes": (X, Y % 2, S(*body, nn.Linear(8, 1), nn.Flatten(0)), nn.BCEWithLogitsLoss()),
            "probabilities": (X, Y, S(*body, nn.Linear(8, 3), nn.Softmax(1)), rs.losses.Focal()),
            "a frozen layer": (X, Y, S(S(*body).requires_grad_(False), nn.Linear(8, 3)), focal),
        }[name]


@pytest.mark.parametrize("rule", [rs.rules.Averaging(), rs.rules.MOON()], ids=["FedAvg", "MOON"])
@pytest.mark.parametrize("name", ["tokens", "numbers", "two classes", "probabilities", "a frozen layer"])
def test_other_tasks_equal_the_loop(name, rule, by_torch):
    x, y, model, loss = other_task(name)
    fields = {"data": rs.data.Arrays(x, y, x, y), "model": model, "loss": loss}
    expected = simulation("perceptron", backend="loop", rule=rule).replaced(**fields).run(None)
    assert_equal(simulation("perceptron", rule=rule).replaced(**fields), expected.model().state_dict())
    assert not by_torch


@pytest.mark.filterwarnings("ignore:Some steps leave a parameter")
@pytest.mark.parametrize("backend", ["auto", "fused"])
@pytest.mark.parametrize("loss", [distilled, unusual_in_a_last_batch])
def test_torchs_adam_skips_a_head_that_a_loss_leaves_out(loss, backend):
    adam = lambda params: torch.optim.Adam(params, 0.01, eps=1e-3)
    sim = simulation("perceptron", adam, backend=backend, rule=WithLoss(loss))
    if backend == "fused" and loss is not distilled:
        with pytest.raises(rs.ConfigError, match="one client after the other"):
            sim.run(None)
    else:
        assert_equal(sim, plain("perceptron", loss, adam))
