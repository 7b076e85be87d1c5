"""Random draws have the distributions that the methods need."""

import itertools
from collections import Counter

import numpy as np
import pytest
from scipy.stats import binom, chisquare

import raysim as rs
from raysim.selection import reachable_clients
from tests.selection.small import clients, pool

ROUNDS = 500
SIZES = np.array([1, 2, 3, 4, 30])


def fits(seen, probability):
    seen = Counter(seen)
    assert seen.keys() <= probability.keys()
    return (
        chisquare([seen[k] for k in probability], [seen.total() * p for p in probability.values()]).pvalue
        > 1e-3
    )


@pytest.mark.slow
@pytest.mark.parametrize("tries", [8, 1])  # with one, most draws go on among all clients
@pytest.mark.parametrize("eligible", [None, SIZES < 30])
@pytest.mark.parametrize("draw", [lambda p: p.draw_by_size(2), lambda p: p.draw(2, p.sizes_N)])
def test_one_after_the_other_in_proportion(draw, eligible, tries, monkeypatch):
    monkeypatch.setattr(reachable_clients, "TRIES", tries)
    p = SIZES[: 5 if eligible is None else 4]
    p = p / p.sum()
    wanted = {(a, b): p[a] * p[b] / (1 - p[a]) for a, b in itertools.permutations(range(len(p)), 2)}
    assert fits([tuple(draw(pool(SIZES, 2, r, eligible))) for r in range(ROUNDS)], wanted)


@pytest.mark.parametrize("eligible", [np.ones(5, bool), SIZES < 30])
def test_weights_by_size_are_unbiased(eligible):
    rounds = [rs.selection.BySize().choose(pool(SIZES, 3, r, eligible)) for r in range(ROUNDS)]
    assert {sum(weights.values()) for weights in rounds} == {3}
    shares = SIZES[eligible] / SIZES[eligible].sum()
    assert fits(sum(rounds, Counter()), dict(enumerate(shares)))


@pytest.mark.slow
def test_a_client_that_is_drawn_twice_trains_once_and_weighs_twice():
    sim = clients(sizes=(1, 1, 1, 1, 8, 20), selection=rs.selection.BySize(), cohort=5)
    weights = sim.selection.choose(pool((1, 1, 1, 1, 8, 20), 5))
    alone = {i: sim.replaced(selection=lambda pool, i=i: [i]).run(None).x_P for i in weights}
    result = sim.run(None)
    assert 1 < result.totals["client_updates"] == len(weights) < 5
    np.testing.assert_allclose(result.x_P, sum(k / 5 * alone[i] for i, k in weights.items()), rtol=1e-6)


def test_poisson_tosses_a_coin_for_each_client():
    drawn = [tuple(rs.selection.Poisson().choose(pool([1] * 4, 1, r))) for r in range(ROUNDS)]
    subsets = [s for k in range(5) for s in itertools.combinations(range(4), k)]
    assert fits(drawn, {s: 0.25 ** len(s) * 0.75 ** (4 - len(s)) for s in subsets})


def test_large_poisson_samples_have_binomial_sizes():
    sizes = np.array([len(rs.selection.Poisson().choose(pool([1] * 2000, 500, r))) for r in range(300)])
    law = binom(2000, 0.25)
    assert abs(sizes.mean() - law.mean()) < 4 * law.std() / 300**0.5
    assert 0.85 < sizes.std() / law.std() < 1.15


@pytest.mark.parametrize(
    "selection", [rs.selection.BySize(), rs.selection.Poisson(), rs.selection.RoundRobin()]
)
def test_a_round_does_not_look_at_all_clients(selection, monkeypatch):
    looked, next = [], reachable_clients.Reach._next
    monkeypatch.setattr(
        reachable_clients.Reach, "_next", lambda self, ids: looked.append(len(ids)) or next(self, ids)
    )
    assert len(selection.choose(pool([1] * 100_000, 10, eligible=np.arange(100_000) % 2 == 0)))
    assert sum(looked) < 500
