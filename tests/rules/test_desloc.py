"""DES-LOC against workers with torch's optimisers, whose states are averaged by hand."""

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._experiment.component_compatibility import warn_of_unused_fields
from tests.rules.flat import ByHand, average
from tests.support.experiments import arrays

O = rs.optimizers
ADAM = O.Adam(lr=0.02, eps=1e-3)
CASES = {
    "Adam": ({"optimizer": ADAM}, 2, 3),
    "Adam, second kept": ({"optimizer": ADAM}, 1, None),
    "Adam, by layer": (
        {"optimizer": ADAM, "layers": [O.Layers("*bias", optimizer=O.AdamW(0.02, eps=1e-3, weight_decay=0))]},
        2,
        3,
    ),
    "momentum": ({"optimizer": O.SGD(lr=0.02, momentum=0.9)}, 2, None),
}


def experiment(rule, **local):
    return rs.Simulation(
        data=arrays(n=90, features=6),
        partition=rs.partitions.IID(3),
        model=rs.models.Linear(),
        local=rs.Local(**{"steps": 2, "keep_state": True} | local),
        rule=rule,
        rounds=7,
    )


@pytest.mark.parametrize("case", CASES)
def test_as_workers_with_torch_optimisers(case):
    local, first, second = CASES[case]
    sim = experiment(rs.rules.DESLOC(first, second), **local)
    hand, rows = ByHand(sim), 7
    workers = [nn.Parameter(hand.start.clone()) for _ in range(3)]
    if case == "momentum":
        inner, periods = (
            [torch.optim.SGD([y], 0.02, momentum=0.9) for y in workers],
            {"momentum_buffer": first},
        )
    else:
        inner = [torch.optim.Adam([y], 0.02, eps=1e-3) for y in workers]
        periods = {"exp_avg": first, "exp_avg_sq": second}
    for round in range(1, 8):
        for i, y in enumerate(workers):
            hand.train(i, y, inner[i])
        due = [name for name, period in periods.items() if period and round % period == 0]
        states = [o.state[y] for o, y in zip(inner, workers, strict=True)]
        for tensors in ([y.data for y in workers], *([state[name] for state in states] for name in due)):
            mean = average(tensors)
            for tensor in tensors:
                tensor.copy_(mean)
        rows += len(due)
    result = sim.run(None)
    torch.testing.assert_close(result.x_P, workers[0].detach(), rtol=1e-5, atol=1e-5)
    assert result.metrics.bits_up.iloc[-1] == result.metrics.bits_down.iloc[-1] == rows * 3 * 21 * 32


@pytest.mark.parametrize("case", ["Adam", "Adam, by layer"])
def test_in_bfloat16_on_a_ring(case):
    sim = experiment(rs.rules.DESLOC(2, 2, rs.compressors.Cast()), **CASES[case][0])
    sim = sim.replaced(partition=rs.partitions.IID(4), devices=rs.Devices(collectives=True), rounds=4)
    hand = ByHand(sim)
    reduced = lambda rows: average(row.bfloat16().float() for row in rows).bfloat16().float()
    x = hand.start
    workers = [nn.Parameter(x.clone()) for _ in range(4)]
    inner = [torch.optim.Adam([y], 0.02, eps=1e-3) for y in workers]
    for round in range(4):
        for i, y in enumerate(workers):
            y.data = x.clone()
            hand.train(i, y, inner[i])
        x = x + reduced(y.data - x for y in workers)
        for name in ("exp_avg", "exp_avg_sq") * (round % 2):
            moments = [o.state[y][name] for o, y in zip(inner, workers, strict=True)]
            mean = reduced(moments)
            for moment in moments:
                moment.copy_(mean)
    result = sim.run(None)
    torch.testing.assert_close(result.x_P, x, rtol=1e-5, atol=1e-6)
    assert result.metrics.bits_up.iloc[-1] == (4 + 2 * 2) * 2 * 3 * 21 * 16


@pytest.mark.parametrize(
    ("local", "words"),
    [
        ({"optimizer": ADAM, "keep_state": False}, "keep_state=True"),
        ({"optimizer": O.SGD(lr=0.1, momentum=0.9)}, "no second moment"),
        ({"optimizer": torch.optim.AdamW}, "your own training code"),
    ],
)
def test_refusals(local, words):
    with pytest.raises(rs.ConfigError, match=words):
        experiment(rs.rules.DESLOC(), **local).run(None)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second", "eps", "warns"),
    [
        (3, 6, 1e-8, True),
        (3, None, 1e-8, True),
        (3, 6, 1e-4, False),
        (3, 3, 1e-8, False),
        (2, 1, 1e-8, False),
        (None, 6, 1e-8, False),
    ],
)
def test_it_warns_where_a_rare_input_blows_up_its_weights(first, second, eps, warns, recwarn):
    """One worker alone has an example in which the last feature is not zero."""
    x = np.random.default_rng(0).normal(size=(30, 3)).astype(np.float32)
    x[1:, -1] = 0
    y = np.arange(30) % 2
    sim = experiment(rs.rules.DESLOC(first, second), optimizer=O.Adam(0.003, eps=eps))
    largest = sim.replaced(data=rs.data.Arrays(x, y, x, y)).run(None).x_P.abs().max()
    assert (largest > 10) == warns
    assert ["DESLOC.second=3" in str(w.message) for w in recwarn] == [True] * warns


def test_single_layers_and_a_shorter_second_period_count_too():
    sim = experiment(
        rs.rules.DESLOC(3, 2), optimizer=ADAM, layers=[O.Layers("*bias", optimizer=O.AdamW(0.01))]
    )
    with pytest.warns(UserWarning, match="AdamW then divides by its eps of 1e-08"):
        warn_of_unused_fields(sim)
