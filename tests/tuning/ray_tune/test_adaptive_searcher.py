"""The adaptive search as a searcher in the user's own Tuner."""

import itertools
import math
import runpy
import signal
import uuid
from pathlib import Path

import numpy as np
import pytest
from ray import tune
from ray.tune.search import ConcurrencyLimiter, Searcher

from raysim import ConfigError
from raysim.tuning import AdaptiveSearcher
from tests.tuning.ray_tune.trials import wait_for_no_restart

RATE = {"lr": tune.loguniform(1e-5, 1)}


def bowl(config):
    return 1 + math.log10(config["lr"] / 0.02) ** 2


def searcher_of(space, mode="min", num_samples=100, **options):
    searcher = AdaptiveSearcher(**options)
    searcher.set_search_properties("value", mode, space, num_samples=num_samples)
    return searcher


def take_trials(searcher):
    trials = {}
    while isinstance(config := searcher.suggest(name := uuid.uuid4().hex), dict):
        trials[name] = config
    return trials


def search(searcher, function, trials=100, order=list):
    """Return the configurations in the order of their proposal. A trial fails if the function returns None."""
    configs = []
    while len(configs) < trials and (batch := take_trials(searcher)):
        configs += batch.values()
        for name in order(batch):
            value = function(batch[name])
            searcher.on_trial_complete(name, {"value": value}, error=value is None)
    return configs[:trials]


@pytest.mark.parametrize(("mode", "sign"), [("min", 1), ("max", -1)])
def test_an_open_search_finishes_near_the_optimum(mode, sign):
    searcher = searcher_of(RATE, mode, num_samples=-1)
    configs = search(searcher, lambda config: sign * bowl(config))
    assert len(configs) < 20
    assert min(map(bowl, configs)) < 1.01
    assert searcher.suggest("further") == Searcher.FINISHED


@pytest.mark.slow
@pytest.mark.parametrize(
    ("domain", "best", "tolerance"),
    [
        (tune.uniform(-5, 10), -1.3, 0.1),
        (tune.uniform(1 / 3, 2 / 3), 0.6, 0.005),
        (tune.uniform(1000, 1001), 1000.3, 0.02),
        (tune.loguniform(0.9, 0.999), 0.98, 0.002),
        (tune.loguniform(1e-4, 1e-2), 1e-2, 0),
        (tune.quniform(0, 100, 0.5), 31.5, 1),
        (tune.quniform(0.2, 1, 0.2), 0.6, 0),
        (tune.qloguniform(1e-4, 1e-1, 5e-5), 0.02, 0.002),
        (tune.randint(-9, 100), 37, 1),
        (tune.randint(1, 4), 3, 0),
        (tune.randint(1, 2), 1, 0),
        (tune.qrandint(16, 512, 16), 96, 0),
        (tune.lograndint(1, 1000), 40, 3),
    ],
)
def test_values_stay_in_their_domain_and_come_near_the_best(domain, best, tolerance):
    configs = search(searcher_of({"x": domain}), lambda config: (config["x"] - best) ** 2, 16)
    values = [config["x"] for config in configs]
    assert len(set(values)) == len(values)
    assert all(domain.is_valid(value) and isinstance(value, type(domain.cast(1))) for value in values)
    assert min(abs(value - best) for value in values) <= tolerance


def test_every_combination_of_choices_is_tried_once_wherever_they_are():
    kinds = [None, {"name": "a"}, (8, 8), math.tanh]
    space = {"net": {"layers": [4, (tune.choice([2, 1]),)], "kind": tune.choice(kinds), "bias": True}}
    configs = search(searcher_of(space), lambda config: len(str(config)))
    assert len(configs) == 8
    for width, kind in itertools.product([1, 2], kinds):
        assert {"net": {"layers": [4, (width,)], "kind": kind, "bias": True}} in configs


@pytest.mark.parametrize("bad", [None, math.nan, -math.inf])
def test_the_search_turns_away_from_trials_that_fail(bad):
    configs = search(searcher_of(RATE), lambda config: bad if config["lr"] > 0.03 else bowl(config), 16)
    assert sum(config["lr"] > 0.03 for config in configs) < 8
    assert min(map(bowl, configs)) < 1.01


def test_a_huge_loss_counts_as_diverged():
    def trials_with(bad):
        return search(searcher_of(RATE), lambda config: bad if config["lr"] > 0.03 else bowl(config), 13)

    assert trials_with(1e20) == trials_with(math.nan)


def test_a_choice_of_numpy_numbers_keeps_their_order():
    rates = np.logspace(-5, 0, 30)
    found, expected = (search(searcher_of({"lr": tune.choice(v)}), bowl, 10) for v in (rates, rates.tolist()))
    assert found == expected


@pytest.mark.parametrize("value", [None, 0.0])
def test_a_search_that_learns_nothing_ends(value):
    assert len(search(searcher_of(RATE, num_samples=-1), lambda config: value)) <= 24


def test_neither_a_limit_nor_the_order_of_results_changes_the_trials():
    expected = search(searcher_of(RATE), bowl, 10)
    assert search(searcher_of(RATE), bowl, 10, reversed) == expected
    assert search(ConcurrencyLimiter(searcher_of(RATE), 2), bowl, 10) == expected
    assert len(take_trials(ConcurrencyLimiter(searcher_of(RATE), 2))) == 2
    assert search(searcher_of(RATE, seed=1), bowl, 10) != expected


def test_a_wide_search_proposes_so_many_at_once():
    searcher = searcher_of(RATE, at_once=8)
    search(searcher, bowl, 8)
    assert len(take_trials(searcher)) == 8


def test_given_points_come_first_unless_they_are_known():
    given = [{"lr": 0.0123}, {"lr": 1}, {"lr": 0.5}]
    searcher = searcher_of(RATE, points_to_evaluate=given)
    searcher.add_evaluated_point(given[1], 3.0)
    assert search(searcher, bowl, 2) == [given[0], given[2]]


def test_a_new_tuner_repeats_the_unfinished_trials_of_a_saved_search(tmp_path):
    searcher = searcher_of(RATE)
    first = search(searcher, bowl, 4)
    searcher.suggest("unfinished")
    searcher.save(tmp_path / "state")
    restored = AdaptiveSearcher()
    restored.restore(tmp_path / "state")
    restored.set_search_properties("value", "min", RATE)
    assert first + search(restored, bowl, 6) == search(searcher_of(RATE), bowl, 10)
    with pytest.raises(ConfigError, match="another param_space"):
        restored.set_search_properties("value", "min", {"x": tune.uniform(0, 1)})


@pytest.mark.parametrize("has_report", [True, False])
def test_a_restored_search_waits_only_for_trials_that_go_on(has_report, tmp_path, monkeypatch):
    wait_for_no_restart(monkeypatch)
    searcher = searcher_of(RATE)
    trials = take_trials(searcher)
    searcher.save(tmp_path / "state")
    searcher.restore(tmp_path / "state")
    if has_report:
        searcher.on_trial_result(next(iter(trials)), {"value": 1})
    assert (searcher.suggest("next") is None) == has_report


@pytest.mark.parametrize(
    ("space", "options", "words"),
    [
        ({"a": {"b": tune.grid_search([1, 2])}}, {}, "a.b is a grid_search"),
        ({"a": tune.randn()}, {}, "a has no range"),
        ({"a": tune.choice([RATE, None])}, {}, "no domains inside"),
        ({"a": 1}, {}, "nothing to search"),
        (RATE, {"mode": None}, "needs a metric and a mode"),
        (RATE, {"metric": RATE}, "The space goes into"),
        (RATE, {"at_once": 0}, "at_once must be"),
        (RATE, {"points_to_evaluate": [{"lr": 2}]}, "outside its domain"),
        (RATE, {"points_to_evaluate": [{"rate": 1}]}, "no value for lr"),
    ],
)
def test_refusals(space, options, words):
    with pytest.raises(ConfigError, match=words):
        searcher_of(space, **options).suggest("first")


@pytest.fixture
def own_tuner(ray_session):
    """Ray Tune leaves its signal handlers installed."""
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGUSR1)}
    yield
    for number, handler in handlers.items():
        signal.signal(number, handler)


@pytest.mark.slow
def test_the_example(own_tuner, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    runpy.run_path(str(Path(__file__).parents[3] / "examples/sweeps/own_tuner.py"), run_name="__main__")
    [line] = [line for line in capsys.readouterr().out.splitlines() if line.startswith("Best of")]
    assert float(line.split()[-1]) < 0.03  # the median result of 30 random trials
