"""HeteroFL and FjORD beside plain loops on slices of the weights, and HeteroFL's costs beside arithmetic."""

import itertools
import math

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim.rules import FjORD, HeteroFL

pytestmark = pytest.mark.slow

X = torch.randn(24, 5, generator=torch.Generator().manual_seed(0))
Y = torch.tensor([0, 1] * 2 + [1, 2] * 3 + [0, 1, 2, 3] * 2 + [0, 3] * 3)
SHARES = [list(range(a, b)) for a, b in itertools.pairwise((0, 4, 10, 18, 24))]
RATES = (1, 0.5, 0.25)
KINDS = (0, 1, 2, 2)
SGD = {"lr": 0.3, "momentum": 0.5, "weight_decay": 0.01}


def network():
    return nn.Sequential(nn.Linear(5, 8), nn.Tanh(), nn.Linear(8, 6), nn.Tanh(), nn.Linear(6, 4))


def experiment(rule, **changes):
    sim = rs.Simulation(
        data=rs.data.Arrays(X, Y, X, Y),
        partition=rs.partitions.Explicit(SHARES),
        model=rs.models.Widths(network, RATES, assign=KINDS),
        local=rs.Local(rs.optimizers.SGD(**SGD), steps=2),
        rule=rule,
        rounds=3,
    )
    return sim.replaced(**changes)


def initial(sim):
    return [p.detach() for p in sim.initial_model(sim.load()[0]).parameters()]


def part(weights, rate):
    """Views of the leading slices."""
    a = math.ceil(8 * rate)
    b = math.ceil(6 * rate)
    return [weights[0][:a], weights[1][:a], weights[2][:b, :a], weights[3][:b], weights[4][:, :b], weights[5]]


def forward(weights, x, scale=1):
    x = torch.tanh(F.linear(x, *weights[:2]) / scale)
    x = torch.tanh(F.linear(x, *weights[2:4]) / scale)
    return F.linear(x, *weights[4:])


def heterofl_client(weights, client, rule):
    rate = RATES[KINDS[client]]
    y = Y[SHARES[client]]
    own = [w.clone().requires_grad_() for w in part(weights, rate)]
    optimizer = torch.optim.SGD(own, **SGD)
    for _ in range(2):
        out = forward(own, X[SHARES[client]], rate if rule.scaler else 1)
        if rule.by_label:
            out = out * torch.isin(torch.arange(4), y)
        optimizer.zero_grad()
        F.cross_entropy(out, y).backward()
        optimizer.step()
    return own


def fjord_client(weights, client, drawn, distil):
    x = X[SHARES[client]]
    own = [w.clone().requires_grad_() for w in part(weights, RATES[KINDS[client]])]
    optimizer = torch.optim.SGD(own, **SGD)
    for rate in drawn:
        optimizer.zero_grad()
        target = Y[SHARES[client]]
        if distil:
            out = forward(own, x)
            F.cross_entropy(out, target).backward()
            target = out.detach().softmax(1)
        F.cross_entropy(forward(part(own, rate), x), target).backward()
        optimizer.step()
    return own


@torch.no_grad()
def over_holders(weights, trained, weighting, by_label=False):
    totals = [torch.zeros_like(w) for w in weights]
    counts = [torch.zeros_like(w) for w in weights]
    for own, kind, share in zip(trained, KINDS, SHARES, strict=True):
        size = len(share) if weighting == "examples" else 1
        for i, w in enumerate(own):
            rows = Y[share].unique() if by_label and i >= 4 else slice(None)
            part(totals, RATES[kind])[i][rows] += size * w[rows]
            part(counts, RATES[kind])[i][rows] += size
    return [torch.where(n > 0, total / n, w) for w, total, n in zip(weights, totals, counts, strict=True)]


def distance(weights, net):
    return max((w - p).abs().max().item() for w, p in zip(weights, net.parameters(), strict=True))


@pytest.mark.parametrize(
    ("rule", "form"),
    [
        (HeteroFL(), "stacked"),
        (HeteroFL(by_label=True), "loop"),
        (HeteroFL(False, True, "examples"), "stacked"),
    ],
)
def test_heterofl_is_its_plain_loop(rule, form):
    sim = experiment(rule, execution=rs.Execution(form=form))
    weights = initial(sim)
    for _ in range(3):
        trained = [heterofl_client(weights, client, rule) for client in range(4)]
        weights = over_holders(weights, trained, rule.weighting, rule.by_label)
    assert distance(weights, sim.run(None).model()) < 1e-5


@pytest.mark.parametrize(("distil", "form"), [(False, "loop"), (True, "stacked")])
def test_fjord_is_its_plain_loop_for_exactly_one_choice_of_widths(distil, form, tmp_path):
    kept = {"rounds": 6, "checkpoint_every": 1, "keep_checkpoints": "all"}
    sim = experiment(FjORD(distil), execution=rs.Execution(form=form), **kept)
    result = sim.run(tmp_path)
    weights = initial(sim)
    of_widest = []
    for round in range(1, 7):
        net = result.model(round)
        choices = []
        for client, kind in enumerate(KINDS):
            pairs = itertools.product(RATES[kind:], repeat=2)
            choices.append({drawn: fjord_client(weights, client, drawn, distil) for drawn in pairs})
        means = {}
        for draws in itertools.product(*choices):
            means[draws] = over_holders(weights, map(dict.get, choices, draws), "examples")
        (draws,) = (draws for draws, mean in means.items() if distance(mean, net) < 1e-5)
        weights = means[draws]
        of_widest.append(draws[0])
    assert set(itertools.chain(*of_widest)) == set(RATES)
    assert any(first != second for first, second in of_widest)


@pytest.mark.parametrize("by_label", [False, True])
def test_heterofls_bits_and_time_follow_each_width(by_label):
    devices = rs.Devices(flops=1e4, up=1e3, down=4e3)
    result = experiment(HeteroFL(by_label=by_label), devices=devices, record="clients").run(None)
    units = [(8, 6), (4, 3), (2, 2), (2, 2)]
    down = [32 * (6 * a + (a + 1) * b + (b + 1) * 4) for a, b in units]
    up = [bits + by_label * 32 * 3 * (4 + 1) for bits in down]
    # A weight takes two operations in the forward pass, two for its gradient, and two for that of its input.
    flops = [6 * (5 * a + a * b + b * 4) for a, b in units]
    seconds = [down[c] / 4e3 + 2 * len(SHARES[c]) * flops[c] / 1e4 + up[c] / 1e3 for c in range(4)]
    assert result.totals["bits_down"] == 3 * sum(down)
    assert result.totals["bits_up"] == 3 * sum(up)
    assert result.cohort(1).sort_values("client")["sim_seconds"].tolist() == pytest.approx(seconds)
    assert result.metrics["sim_seconds"].iloc[-1] == pytest.approx(3 * max(seconds))


@pytest.mark.parametrize(
    ("rule", "model", "message"),
    [
        (HeteroFL(), rs.models.ByClient([network, network]), "Use the model Widths"),
        (FjORD(), rs.models.Widths(network().insert(1, nn.LayerNorm(8))), "normalises together"),
        (
            HeteroFL(),
            rs.models.Widths(network().insert(0, nn.Linear(5, 5).requires_grad_(False))),
            "frozen layer",
        ),
    ],
)
def test_refusals(rule, model, message):
    with pytest.raises(rs.ConfigError, match=message):
        experiment(rule, model=model).run(None)
