"""Networks must be a function of parameters, inputs and key; others train in plain copies, and say why."""

import random

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils.rnn import pack_padded_sequence
from torch.utils.checkpoint import checkpoint

import raysim as rs
from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.checks import trial_training_step
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._core import streams
from raysim._core.losses import CrossEntropy
from tests.clients.neural_network.checks.impure_networks import (
    RIGHT,
    Net,
    attention,
    frozen_statistics,
)
from tests.support.experiments import same
from tests.support.plain import Calling, X, Y, data, with_batches

MIXES = "mixes the examples of a batch"


def run(factory, **changes):
    return with_batches(factory, **changes).run(None)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:The model uses randomness outside training")
@pytest.mark.parametrize("name", RIGHT)
def test_results_depend_only_on_the_seed(name):
    """They do not depend on torch's generator, the stack, padding or the form."""
    before = torch.get_rng_state()
    stacked_P = run(RIGHT[name], rounds=2, form="stacked").x_P
    assert torch.equal(torch.get_rng_state(), before)
    with torch_generator.seeded(torch.tensor(77)):
        loop_P = run(RIGHT[name], rounds=2, form="loop", block=3).x_P
    torch.testing.assert_close(loop_P, stacked_P, rtol=1e-4, atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked"])
def test_functional_dropout_equals_a_plain_loop_with_masks_from_the_streams(form):
    """Three rounds of Local SGD with autograd and masks from each client's key."""
    sizes, rate, p = 15, 0.1, 0.4
    net = lambda: Net(lambda self, h: F.dropout(h, p, self.training))
    local = rs.Local(rs.optimizers.SGD(lr=rate), steps=2, batch_size=sizes)
    partition = rs.partitions.Explicit(indices=[np.arange(c * sizes, (c + 1) * sizes) for c in range(4)])
    result = run(net, form=form, local=local, partition=partition)
    simulation = result.simulation
    weights = [q.detach().clone() for q in simulation.initial_model().parameters()]
    for round in range(3):
        ends = []
        for client in range(4):
            w = [q.clone() for q in weights]
            key = streams.key(0, round, "client", torch.tensor(client))
            order = torch.argsort(
                streams.bits(streams.key(key, "order", torch.arange(2)), sizes), stable=True
            )
            for step in range(2):
                a, a0, b, b0 = (q.requires_grad_() for q in w)
                index = client * sizes + order[step]
                mask_key = streams.key(streams.key(key, "step", step), "network", 0)
                keep = streams.uniform(mask_key, sizes, 8) >= p
                out = ((X[index] @ a.T + a0) * keep / (1 - p)) @ b.T + b0
                grads = torch.autograd.grad(F.cross_entropy(out, Y[index]), [a, a0, b, b0])
                w = [(q - rate * g).detach() for q, g in zip((a, a0, b, b0), grads, strict=True)]
            ends.append(w)
        weights = [torch.stack(parts).mean(0) for parts in zip(*ends, strict=True)]
    expected = torch.cat([q.reshape(-1) for q in weights])
    torch.testing.assert_close(result.x_P, expected, rtol=1e-5, atol=1e-6)


@pytest.mark.slow
def test_attention_has_dropout_only_in_training():
    plain, dropped = (run(lambda q=q: attention(q), rounds=1) for q in (0.0, 0.1))
    assert not torch.equal(plain.x_P, dropped.x_P)
    assert plain.metrics.loss[0] == pytest.approx(dropped.metrics.loss[0], rel=1e-6)


@pytest.mark.slow
def test_a_network_that_writes_to_its_inputs_does_not_change_the_data():
    shifting = lambda: Calling(lambda layers, x: layers[0](x.sub_(0.5)), nn.Linear(6, 3))
    shifted = lambda: Calling(lambda layers, x: layers[0](x - 0.5), nn.Linear(6, 3))
    local = rs.Local(rs.optimizers.SGD(lr=0.1), steps=2, batch_size=None)
    x = X.clone()
    for form in ("loop", "stacked"):
        assert same(*(run(net, form=form, local=local, data=data(x)) for net in (shifting, shifted)))
    assert torch.equal(x, X)


@pytest.mark.slow
def test_frozen_statistics_are_an_affine_map():
    """Batch normalisation in evaluation mode is a trainable scale and shift of each feature."""

    class Affine(nn.Module):
        def __init__(self):
            super().__init__()
            self.net = frozen_statistics()

        def forward(self, x):
            norm = self.net[1]
            h = (self.net[0](x) - norm.running_mean) / (norm.running_var + norm.eps).sqrt()
            return self.net[3:](self.net[2](h * norm.weight + norm.bias))

    torch.testing.assert_close(run(frozen_statistics).x_P, run(Affine).x_P, rtol=1e-5, atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("whole", [True, False])
def test_layers_in_evaluation_mode_stay_in_it(whole):
    """Dropout is off in a frozen backbone, but not if the whole network was in evaluation mode."""
    build = lambda: nn.Sequential(nn.Linear(6, 8), nn.Dropout(0.5), nn.GELU(), nn.Linear(8, 3))

    def held():
        net = build()
        (net if whole else net[1]).eval()
        return net

    without = lambda: nn.Sequential(*(nn.Identity() if isinstance(m, nn.Dropout) else m for m in build()))
    assert torch.equal(run(held).x_P, run(build).x_P) == whole
    assert torch.equal(run(held).x_P, run(without).x_P) != whole


# ---- what needs plain copies -------------------------------------------------------------------------------------


class Counting(Net):
    def forward(self, x):
        self.calls = getattr(self, "calls", 0) + 1
        return super().forward(x)


class CountingAll(Net):
    calls = 0

    def forward(self, x):
        type(self).calls += 1
        return super().forward(x)


class Averaging(Net):
    def forward(self, x):
        h = self.a(x)
        now = h.mean(0).detach()
        self.mean = 0.9 * self.mean + 0.1 * now if hasattr(self, "mean") else now
        return self.b(h - self.mean)


class FirstBatch(Net):
    """It normalises by the first batch, like data-dependent initialisation."""

    def forward(self, x):
        h = self.a(x)
        if not hasattr(self, "scale"):
            self.scale = h.detach().abs().max().clone()
        return self.b(h / self.scale)


class Stepping(Net):
    def __init__(self):
        super().__init__()
        self.register_buffer("steps", torch.zeros(()))

    def forward(self, x):
        self.steps += 1
        return super().forward(x)


class HiddenByZeros(Net):
    """It mixes examples before a layer that starts at zero."""

    def __init__(self):
        super().__init__(lambda s, h: h - h.mean(0))
        nn.init.zeros_(self.b.weight)


IMPURE = {
    "a mean over the batch behind zeros": (HiddenByZeros, MIXES),
    "mean of the batch": (lambda: Net(lambda s, h: h - h.mean(0)), MIXES),
    "statistics of the batch": (lambda: Net(lambda s, h: F.batch_norm(h, None, None, training=True)), MIXES),
    "softmax over the batch": (
        lambda: Net(lambda s, h: s.soft(h), soft=nn.Softmax(dim=0)),
        f"layer 'soft' {MIXES}",
    ),
    "size of the batch": (lambda: Net(lambda s, h: h / len(h)), MIXES),
    "a counter": (Counting, "attribute 'calls'"),
    "a counter of the class": (CountingAll, "attribute 'calls'"),
    "a list that grows": (
        lambda: Net(lambda s, h: s.seen.append(h.detach()) or h, seen=[]),
        "attribute 'seen'",
    ),
    "a moving average": (Averaging, "is not deterministic"),
    "the first batch": (FirstBatch, "is not deterministic"),
    "a buffer": (Stepping, "'steps'"),
    "a norm of its own weights": (
        lambda: Net(
            lambda s, h: s.e((h.abs() * 2).long().clamp(max=4)).mean(-1), e=nn.Embedding(5, 3, max_norm=0.1)
        ),
        r"'e\.weight'",
    ),
    "weights clipped in forward": (
        lambda: Net(lambda s, h: (s.b.weight.data.clamp_(-0.01, 0.01), h)[1]),
        r"'b\.weight'",
    ),
    "numpy's generator": (lambda: Net(lambda s, h: h * np.random.rand()), "generator of NumPy"),  # noqa: NPY002
    "Python's generator": (lambda: Net(lambda s, h: h * random.random()), "generator of NumPy"),
    "a function without a stand-in": (
        lambda: Net(lambda s, h: h[:, torch.multinomial(torch.ones(8), 8)]),
        "torch.multinomial",
    ),
    "a draw from inside torch": (
        lambda: Net(
            lambda s, h: s.pool(h[:, None, None].repeat(1, 1, 4, 1))[:, 0, 0].repeat(1, 2),
            pool=nn.FractionalMaxPool2d(2, output_size=(2, 4)),
        ),
        "layer 'pool'.*generator",
    ),
    "dropout computed again": (
        lambda: Net(
            lambda s, h: checkpoint(lambda h: F.dropout(h.tanh(), 0.5, s.training), h, use_reentrant=False)
        ),
        "gradient checkpointing",
    ),
    "a layer of dropout computed again": (
        lambda: Net(lambda s, h: checkpoint(s.d, h.tanh(), use_reentrant=False), d=nn.Dropout(0.5)),
        "gradient checkpointing",
    ),
    "the sequence first": (
        lambda: Net(lambda s, h: s.r(h[:, :, None])[0].mean(-1), r=nn.LSTM(1, 4)),
        f"layer 'r' {MIXES}.*batch_first=True",
    ),
    "dropout between packed layers": (
        lambda: Net(
            lambda s, h: s.r(pack_padded_sequence(h[:, :, None], [8] * len(h), True))[1][0][0].repeat(1, 2),
            r=nn.LSTM(1, 4, 2, dropout=0.3, batch_first=True),
        ),
        "pack_padded_sequence",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", IMPURE)
def test_impure_networks_say_why_they_take_plain_copies_and_repeat(name):
    factory, words = IMPURE[name]
    before = torch.get_rng_state()
    results = []
    for block in (1, 4):
        with pytest.warns(UserWarning, match=f"(?s){words}.*plain copies"):
            results.append(run(factory, block=block, rounds=1))
    torch.testing.assert_close(results[0].x_P, results[1].x_P)
    assert torch.equal(torch.get_rng_state(), before)


@pytest.mark.slow
def test_dropout_outside_training_warns_and_is_reproducible():
    results = []
    for _ in range(2):
        with pytest.warns(UserWarning, match="outside training"):
            results.append(run(lambda: Net(lambda self, h: F.dropout(h))))
    assert same(*results)


def test_the_users_network_does_not_change():
    net = Net(lambda self, h: F.dropout(h, 0.5, self.training), drop=nn.Dropout(0.1))
    before = {name: t.clone() for name, t in net.state_dict().items()}
    trial_training_step.check_and_wrap_network(net, data().load())
    assert net.training
    assert type(net.drop) is nn.Dropout
    assert all(torch.equal(t, before[name]) for name, t in net.state_dict().items())


def test_one_example_is_enough():
    network = trial_training_step.check_and_wrap_network(
        RIGHT["functional dropout"](), data(X[:1], Y[:1]).load()
    )
    assert network.facts.draws == (0,)


@pytest.mark.slow
def test_a_resumed_run_is_not_proved_again(tmp_path, monkeypatch):
    sim = with_batches(RIGHT["encoder, sequence first"])
    expected = sim.run(None)
    sim.replaced(rounds=2).run(tmp_path / "run")
    monkeypatch.setattr(trial_training_step, "NetworkTrial", lambda *_: pytest.fail("proved again"))
    assert torch.equal(rs.resume(tmp_path / "run", sim).x_P, expected.x_P)


@pytest.mark.slow
def test_tied_parameters_train_as_one():
    """One layer under two names, and one parameter in two layers, in a loop and as a stack."""

    class Tied(nn.Module):
        def __init__(self, one_layer):
            super().__init__()
            self.a, self.out = nn.Linear(6, 6), nn.Linear(6, 3)
            self.again = self.a if one_layer else nn.Linear(6, 6)
            self.again.weight = self.a.weight

        def forward(self, x):
            return self.out(self.again(F.gelu(self.a(x))))

    for one_layer in (True, False):
        task, net = NetworkFunction(Tied(one_layer), CrossEntropy()), Tied(one_layer)
        x_P = task.initial() + 0.1
        nn.utils.vector_to_parameters(x_P, net.parameters())
        expected = F.cross_entropy(net(X), Y, reduction="sum").item()
        for _ in range(2):
            assert task.evaluate(x_P, X, Y)[0] == pytest.approx(expected, rel=1e-6)
        runs = [run(lambda one=one_layer: Tied(one), form=form).x_P for form in ("loop", "stacked")]
        torch.testing.assert_close(*runs, rtol=1e-4, atol=1e-6)
