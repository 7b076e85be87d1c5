"""How a search ends: early if it is flat, with neutral values for idle fields, and with probes if they may gain."""

import math

import pytest

import raysim as rs
from tests.tuning.parts import LR
from tests.tuning.search.exact import chosen, search_on, tried
from tuning.search.bayesian_optimisation import trial_limit

FEDPROX = rs.rules.FedProx(mu=0.1)


def searched(loss, rule=None, **options):
    """The finished sweep of ``loss(point, seed)``."""
    return search_on(lambda point, seed: [{"round": 1, "loss": loss(point, seed)}], rule=rule, **options)


def bowl(point, seed=0):
    return 1 + math.log10(point[LR] / 0.3) ** 2


def moving_cliff(point, seed):
    """Higher rates are better, up to an edge that is at 1 on the first three seeds, and at 0.7 on the others."""
    edge = 1.0 if seed < 3 else 0.7
    return (1 + seed % 2) / point[LR] if point[LR] < edge else math.inf


def test_a_flat_search_stops_early_unless_its_trials_are_written():
    sweep = searched(bowl)
    assert len(tried(sweep)) <= trial_limit(1) // 2
    assert bowl(chosen(sweep)) < 1.01
    assert {run.seed for run in sweep.runs} == {0, 1, 2}
    assert len(tried(searched(bowl, trials=20))) == 20


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "neutral"),
    [
        (FEDPROX, {"rule.mu": 0}),
        (rs.rules.Scaffold(server_lr=2.0), {"rule.server_lr": 1}),
        (rs.rules.FedAvgM(), {"rule.server.lr": 1, "rule.server.momentum": 0}),
    ],
)
@pytest.mark.parametrize("spread", [0, 1])
def test_fields_without_effect_end_at_their_neutral_values(rule, neutral, spread):
    def loss(point, seed):
        rounding = 1e-5 * math.sin(1e9 * sum(point.values()))
        return bowl(point) * (1 + spread * (seed % 2)) + rounding

    sweep = searched(loss, rule)
    winner = chosen(sweep)
    assert winner == {LR: winner[LR]} | neutral
    assert bowl(winner) < 1.035


@pytest.mark.slow
@pytest.mark.parametrize("trials", ["auto", 40])
def test_a_harmful_field_is_not_followed_towards_zero(trials):
    sweep = searched(lambda point, _: bowl(point) + point["rule.mu"], FEDPROX, trials=trials)
    assert chosen(sweep)["rule.mu"] == 0
    assert min(point["rule.mu"] or 1 for point in tried(sweep)) >= 1e-3


@pytest.mark.slow
@pytest.mark.parametrize("best", [1e-4, 30])
def test_a_useful_field_is_followed_far_beyond_its_range(best):
    def loss(point, _):
        return bowl(point) + min(2, 0.2 * math.log10(point["rule.mu"] / best or 1e-9) ** 2)

    assert best / 5 < chosen(searched(loss, FEDPROX))["rule.mu"] < best * 5


@pytest.mark.slow
def test_a_noisy_search_backs_away_from_divergence():
    sweep = searched(moving_cliff)
    assert 0.45 < sweep.best().local.optimizer.lr < 0.7
    assert sweep.best().local.optimizer.lr == sweep.runs[-1].values[LR]
    assert not sweep.missing()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "path"),
    [
        (FEDPROX, "rule.mu"),
        (rs.rules.Leader(pull=0.1), "rule.pull"),
        (rs.rules.FedAvgM(), "rule.server.momentum"),
    ],
)
def test_a_noisy_search_switches_on_a_field_that_only_harms_the_first_seed(rule, path):
    def loss(point, seed):
        effect = point[path] / (point[path] + 0.1)
        return bowl(point) * (3 - 2 * effect if seed else 1 + effect)

    assert chosen(searched(loss, rule))[path] >= 0.1


@pytest.mark.parametrize("written", [{"trials": 14}, {"recheck": 2}])
def test_written_numbers_leave_no_room_for_probes(written):
    sweep = searched(moving_cliff, **written)
    assert len(sweep.runs) == len(tried(sweep)) + 6
    assert chosen(sweep)[LR] >= 0.7


@pytest.mark.slow
def test_probing_ends_if_everything_diverges_on_its_seeds():
    sweep = searched(lambda point, seed: moving_cliff(point, seed) if seed < 3 else math.inf)
    assert max(run.seed for run in sweep.runs) >= 3
    assert len(sweep.runs) < 120


@pytest.mark.slow
def test_a_search_that_is_resumed_at_any_stage_makes_the_same_runs():
    whole = searched(moving_cliff, FEDPROX).runs
    assert sum(run.is_refinement for run in whole) > 12
    for count in (1, 25, len(whole) // 2, len(whole) - 11, len(whole) - 1):
        assert searched(moving_cliff, FEDPROX, stored=whole[:count]).runs == whole
