"""The headroom against true regrets, in every kind of space. Only the training is replaced, by a formula with noise."""

import math
import zlib

import numpy as np
import pytest

import raysim as rs
from tests.tuning.parts import LR
from tests.tuning.search.exact import search_on, tried
from tuning.search.headroom import Landscape, log_scores
from tuning.variants.variant_headroom import VariantTrials

FEDPROX = rs.rules.FedProx(mu=0.1)
WEIGHTINGS = {"examples": 0.2, "uniform": 0.0}


def bowl(point, best=0.3):
    return 0.5 * math.log10(point[LR] / best) ** 2


def noise(point, seed):
    """A large effect of the seed, and 2 % of each run's own."""
    own = np.random.default_rng([seed, zlib.crc32(repr(point).encode())]).normal()
    return 0.2 * np.random.default_rng(seed).normal() + 0.02 * own


def probed(rows, looks=2, **options):
    return search_on(rows, looks=looks, **options)


def losses(regret):
    return lambda point, seed: [{"round": 1, "loss": math.exp(regret(point) + noise(point, seed))}]


SPACES = {
    "a rate": (bowl, {}),
    "best at 0": (lambda p: bowl(p) + math.log1p(3 * p["rule.mu"]), {"rule": FEDPROX}),
    "worse at 0": (
        lambda p: bowl(p) + 0.1 * min(4, math.log10(p["rule.mu"] or 1e-9) ** 2),
        {"rule": FEDPROX},
    ),
    "integers": (
        lambda p: bowl(p) + math.log10(p["local.steps"] / 3) ** 2,
        {"over": {LR: "auto", "local.steps": {"log_uniform": [1, 20]}}},
    ),
    "a list of numbers": (
        lambda p: bowl(p) + math.log10(p["local.batch_size"] / 8) ** 2,
        {"over": {LR: "auto", "local.batch_size": [2, 4, 8, 16]}},
    ),
    "a list of words": (
        lambda p: bowl(p) + WEIGHTINGS[p["rule.weighting"]],
        {"over": {LR: "auto", "rule.weighting": list(WEIGHTINGS)}},
    ),
    "only a list": (bowl, {"over": {LR: [0.03, 0.1, 0.3, 1.0]}}),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SPACES)
def test_the_headroom_is_small_and_covers_the_regret(name):
    regret, options = SPACES[name]
    sweep = probed(losses(regret), **options)
    trials = VariantTrials(sweep)
    mean, sd = trials.headroom()
    assert regret(trials.winner[0].values) <= mean + 2.5 * sd < 0.08
    assert trials.winner[0].values == sweep.search.state.winner
    assert (trials.winner[0].values.get("rule.mu") == 0) == (name == "best at 0")
    least, most = sweep.search.run_limits((2, 2))
    assert least <= len(sweep.runs) <= most


@pytest.mark.slow
@pytest.mark.parametrize("name", SPACES)
def test_a_poor_choice_has_its_regret_as_headroom(name):
    regret, options = SPACES[name]
    sweep = probed(losses(regret), looks=1, **options)
    definition = sweep.definition
    scores = log_scores(sweep.runs, definition.block, "min")
    landscape = Landscape(definition.spaces, definition.sampler, sweep.runs, scores)
    poor = min(tried(sweep), key=lambda point: abs(regret(point) - 0.2))
    assert landscape.headroom(poor).mean == pytest.approx(regret(poor), abs=0.08)


@pytest.mark.slow
def test_more_looks_lower_the_headroom():
    sweep = probed(
        lambda point, seed: [{"round": 1, "loss": math.exp(bowl(point) + 4 * noise(point, seed))}], looks=3
    )
    assert VariantTrials(sweep, 3).headroom().mean < 0.7 * VariantTrials(sweep, 1).headroom().mean


@pytest.mark.slow
@pytest.mark.parametrize("best", [0.3, 0.6])
def test_a_second_metric_has_its_own_headroom(best):
    def rows(point, seed):
        error = 0.1 * math.exp(min(2, 4 * bowl(point, best)) + noise(point, seed))
        return [losses(bowl)(point, seed)[0] | {"val_accuracy": 1 - error, "bits_up": point[LR]}]

    trials = VariantTrials(probed(rows))
    assert trials.headroom("accuracy", "max").mean == pytest.approx(
        4 * bowl(trials.winner[0].values, best), abs=0.04
    )
    assert trials.headroom("bits_up", "min") == (0, 0)
    assert trials.headroom("only_on_test", "min") == trials.headroom()


@pytest.mark.slow
def test_the_cost_of_a_target_has_a_headroom_although_some_trials_miss_it():
    def rows(point, seed):
        needed = 20 * math.exp(4 * bowl(point) + noise(point, seed))
        return [{"round": r, "client_updates": 3 * r, "loss": 2 - r / needed} for r in range(40)]

    sweep = probed(rows, metric="client_updates", at={"loss": 1.0})
    trials = VariantTrials(sweep)
    assert sweep.table()["missed"].sum() > 0
    for column in ("client_updates", "round"):
        mean, sd = trials.headroom(column, "min")
        assert 4 * bowl(trials.winner[0].values) <= mean + 2.5 * sd < 0.08


@pytest.mark.parametrize(
    ("metric", "mode", "value"),
    [
        ("r2", "max", lambda x: 1 - x / 5),
        ("reward", "max", lambda x: 4 - 2 * x),
        ("energy", "min", lambda x: x - 2),
    ],
)
def test_poor_trials_of_another_sign_do_not_shrink_the_headroom(metric, mode, value):
    """Near the optimum, each metric changes by the same share as the loss does."""
    rows = lambda point, seed: [{"round": 1, "loss": 1.0, metric: value(math.exp(6 * bowl(point)))}]
    sweep = probed(
        rows,
        search="random",
        trials=None,
        over={LR: [0.01, 0.1, 0.2, 0.25, 0.3, 0.4, 3.0]},
        metric=metric,
        mode=mode,
    )
    scores = log_scores(sweep.runs, sweep.definition.block, mode)
    assert scores[5] - scores[4] == pytest.approx(6 * bowl({LR: 0.4}), rel=0.1)


@pytest.mark.parametrize(("trials", "chosen", "gain"), [(8, 1, 0.1), ("auto", 2, 0.0)])
def test_a_round_that_is_best_only_on_the_first_seed_is_not_chosen_or_adds_to_the_headroom(
    trials, chosen, gain
):
    def rows(point, seed):
        extras = (5.0, 0.3 if seed else -0.3, 0.0, 0.5)
        return [{"round": i, "loss": math.exp(bowl(point) + extra)} for i, extra in enumerate(extras)]

    found = VariantTrials(probed(rows, trials=trials, at="best"))
    assert found.last_row()["round"] == chosen
    assert found.headroom().mean == pytest.approx(gain, abs=0.04)


def test_too_few_stable_trials_leave_the_headroom_unknown():
    sweep = probed(losses(lambda point: 0 if point[LR] == 0.1 else math.inf), trials=5)
    assert VariantTrials(sweep).headroom().mean == math.inf
