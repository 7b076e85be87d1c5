"""Scaffnew against the paper's algorithm, step by step."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._core import streams
from tests.rules.flat import on_quadratics
from tests.support.experiments import digits

SGD, Scaffnew = rs.optimizers.SGD, rs.rules.Scaffnew
DATA = rs.data.Quadratic(clients=6, dimension=4, examples=8, condition=4.0, curvature_spread=0.5)


def naive(sim, coins, eta):
    """Mishchenko et al. 2022, algorithm 2, in float64.

    Args:
        sim: least squares with clients of equal size, each of which uses all of its data in each step.
        coins: of each iteration, whether clients communicate.
        eta: the step size.
    """
    data, p = sim.data.load(), 1 / sim.local.steps
    shares = sim.partition.split(data, sim.seed)
    A = [data.x_train[share].astype(float) for share in shares]
    b = [data.y_train[share].astype(float) for share in shares]
    start = next(sim.initial_model(data).parameters()).detach().double().numpy().T
    x, h = [start] * len(shares), [np.zeros_like(start) for _ in shares]
    for heads in coins:
        gradient = [a.T @ (a @ y - c) / len(a) for a, c, y in zip(A, b, x, strict=True)]
        stepped = [y - eta * (g - own) for y, g, own in zip(x, gradient, h, strict=True)]
        x = [sum(stepped) / len(stepped)] * len(stepped) if heads else stepped
        h = [own + p / eta * (new - y) for own, new, y in zip(h, x, stepped, strict=True)]
    return torch.from_numpy(x[0].T.flatten())


def coins_of(sim):
    """Tails for each local step of a round but the last."""
    keys = [streams.key(sim.seed, round, "local steps") for round in range(sim.rounds)]
    return [k == 0 for key in keys for k in reversed(range(sim.rule.drawn_steps(sim.local, key)))]


@pytest.mark.parametrize("steps", [1, 4])
def test_equals_the_papers_algorithm(steps):
    local = rs.Local(optimizer=SGD(lr=0.1), steps=steps)
    sim, _ = on_quadratics(Scaffnew(), DATA, local=local, rounds=12)
    coins = coins_of(sim)
    assert sum(coins) == 12
    result = sim.run(None)
    torch.testing.assert_close(result.x_P.double(), naive(sim, coins, 0.1), rtol=1e-5, atol=1e-5)


@pytest.mark.slow
def test_rounds_take_a_geometric_number_of_steps():
    local, draw = rs.Local(optimizer=SGD(lr=0.1), steps=5), Scaffnew().drawn_steps
    steps = np.array([draw(local, key) for key in streams.bits(streams.key("steps"), 4000)])
    assert steps.mean() == pytest.approx(5, abs=0.3)
    for k in (1, 2, 8):
        assert (steps == k).mean() == pytest.approx(0.2 * 0.8 ** (k - 1), abs=0.03)


@pytest.mark.parametrize(("cohort", "down"), [(8, 1), (4, 2)])
def test_bits(cohort, down):
    """One model up and one down; where clients miss rounds, also the mean of their sums."""
    local = rs.Local(optimizer=SGD(lr=0.1), steps=2)
    fields = {"partition": rs.partitions.IID(clients=8), "cohort": cohort, "rounds": 2}
    result = digits(rule=Scaffnew(), local=local, **fields).run(None)
    last, sent = result.metrics.iloc[-1], 2 * cohort * 32 * result.x_P.numel()
    assert (last["bits_up"], last["bits_down"]) == (sent, sent * down)


@pytest.mark.parametrize(
    ("optimizer", "fields"),
    [
        (SGD(lr=0.1, momentum=0.9), {"steps": 2}),
        (rs.optimizers.SAM(lr=0.1), {"steps": 2}),
        (SGD(lr=0.1), {"epochs": 1}),
        (SGD(lr=0.1), {"steps": 0}),
    ],
)
def test_other_local_training_is_refused(optimizer, fields):
    with pytest.raises(rs.ConfigError, match="Scaffnew"):
        digits(rule=Scaffnew(), local=rs.Local(optimizer=optimizer, **fields))
