"""The regret and the cost of the search in the stored tables, and whether these are still those of today's search."""

import shutil

import numpy as np
import pytest

from tests.system.verdicts import tasks, trainer, tunings
from tests.system.verdicts.make_tables import FILE, JOBS, regrets, summarise_table
from tests.tuning.search import exact

TABLES = dict(np.load(FILE))
STALE = "The search has changed. Run: python -m tests.system.verdicts.make_tables MNIST_FOLDER"
needs_compiler = pytest.mark.skipif(not shutil.which("g++"), reason="the judge's trainer needs g++")


@pytest.mark.parametrize(
    ("name", "median", "high"),
    [
        ("mnist loss", 0.02, 0.06),
        ("mnist error", 0.02, 0.06),
        ("digits loss", 0.06, 0.25),
        # FedAdam does best in a narrow dip beside divergence, which both searches miss in half the cases.
        ("teacher loss", 0.1, 0.5),
        ("exact", 0.03, 0.07),
        ("fresh loss", 0.02, 0.06),
    ],
)
def test_winners_are_near_their_optima(name, median, high):
    print(f"\n{summarise_table(TABLES, name)}")
    assert np.median(regrets(TABLES, name)) <= median
    assert np.quantile(regrets(TABLES, name), 0.9) <= high


@pytest.mark.parametrize("name", ["mnist loss", "fresh loss", "digits loss", "teacher loss", "exact"])
def test_a_wide_search_has_no_more_regret_in_the_mean(name):
    wide = f"{name}, 12 at once"
    default_mean = regrets(TABLES, name).mean()
    wide_mean = regrets(TABLES, wide).mean()
    print(f"\n{summarise_table(TABLES, wide)}; {TABLES[f'{wide}/stages'].mean():.1f} stages")
    print(f"mean regret {wide_mean:.1%}, and {default_mean:.1%} by default")
    assert wide_mean <= default_mean + 0.005  # about the standard error of a difference between four tunings


def test_few_winners_diverge_on_new_seeds():
    assert np.isinf(TABLES["teacher loss/results"]).any(-1).mean() <= 0.06
    assert np.isfinite(TABLES["mnist loss/results"]).all()


def test_a_sweep_of_mnist_takes_at_most_80_runs_for_each_method():
    assert TABLES["mnist loss/fields"][0, 0].tolist() == [1, 2, 2, 2, 3]
    assert TABLES["mnist loss/runs"].mean() <= 80


def test_written_trials_are_exact():
    for job in JOBS:
        assert job.trials == "auto" or (TABLES[f"{job.table_name('loss')}/trials"] == job.trials).all()


def is_stored(entry, name, at):
    scores = TABLES[f"{name}/scores"][at]
    has_same_trials = entry["scores"] == pytest.approx(scores[~np.isnan(scores)], rel=1e-3)
    has_same_winner = entry["results"] == pytest.approx(TABLES[f"{name}/results"][at], rel=1e-3)
    return has_same_trials and has_same_winner and entry["runs"] == TABLES[f"{name}/runs"][at]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "trials"), [("exact", "auto"), ("exact, 12 trials", 12)])
def test_the_tables_hold_todays_searches_of_exact_problems(name, trials):
    for problem in ("SGD 256", "FedAvg"):
        entry = tunings.entry_of_exact_problem(problem, tunings.FIRST_TUNING, trials)
        assert is_stored(entry, name, (0, list(exact.PROBLEMS).index(problem), 0)), STALE


@pytest.mark.slow
def test_the_tables_hold_todays_wide_search():
    entry = tunings.entry_of_exact_problem("heavy 16", tunings.FIRST_TUNING, at_once=12)
    assert is_stored(entry, "exact, 12 at once", (0, list(exact.PROBLEMS).index("heavy 16"), 0)), STALE


@pytest.mark.slow
@needs_compiler
@pytest.mark.parametrize(
    ("condition", "method", "values"),
    [
        (tasks.TEACHER, "FedAvg", {}),
        (tasks.DIGITS, "FedProx", {"rule.mu": 1.0}),
        (tasks.DIGITS, "SCAFFOLD", {"rule.server_lr": 1.5}),
        (tasks.DIGITS, "FedAdam", {"rule.server.lr": 0.03}),
        (tasks.DIGITS, "FedAvgM", {"rule.server.lr": 0.7, "rule.server.momentum": 0.6}),
    ],
)
def test_the_trainer_agrees_with_raysim(condition, method, values):
    experiments = [condition.experiment(method, 0.15, seed).replaced(values) for seed in range(8)]
    real = np.log([each.run(None, progress=False).metrics["loss"].iloc[-1] for each in experiments])
    settings = trainer.Settings.of_point({exact.LR: 0.15} | values)
    fast = np.log(trainer.results_on_seeds(condition, method, settings, "loss"))
    standard_error = fast.std(ddof=1) * np.sqrt(1 / len(real) + 1 / len(fast))
    assert abs(real.mean() - fast.mean()) < 3 * standard_error
