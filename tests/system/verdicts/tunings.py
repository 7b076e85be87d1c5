"""Tunes methods with raysim's own search, and turns each tuning into an entry of the judge's tables."""

import numpy as np

import raysim as rs
from tests.system.verdicts import trainer
from tests.system.verdicts.tasks import METHODS
from tests.tuning.search import exact
from tuning.storage.run_records import group_by_trial

FIRST_TUNING = 200  # the search was developed on lower numbers
NOISE = 0.05


def starting_rate(number):
    """Return a learning rate between 0.02 and 2; those of successive tunings lie far apart."""
    return float(f"{0.2 * 10 ** (2 * (number * 0.618034 % 1) - 1):.1g}")


def tune_methods(condition, number, trials="auto", at_once=None):
    """Return the finished sweep of each method. Each number has its own start, draws and seeds."""
    seed = 1000 + 100 * number
    variants = {method: condition.experiment(method, starting_rate(number), seed) for method in METHODS}
    tune = {"trials": trials, "seed": number, "at_once": at_once}
    sweeps = rs.Study(
        "judge", variants, tune=tune
    ).tuning.variants  # without their study, they end as plain sweeps do

    def rows_of_run(method, point, seed):
        first = trainer.initial_metrics(condition, seed)
        last = trainer.train(condition, method, trainer.Settings.of_point(point), seed, validates=True)
        return [
            {"round": at, "loss": metrics.loss, "val_loss": metrics.loss, "val_error": metrics.error}
            for at, metrics in [(0, first), (condition.rounds, last)]
        ]

    exact.finish_searches(sweeps, rows_of_run)
    return sweeps


def entries_of_methods(condition, sweeps, metric):
    """Return an entry for each sweep of ``tune_methods``."""
    entries = []
    for method, sweep in sweeps.items():
        entry = _describe_search(sweep, f"val_{metric}")
        entry["results"] = trainer.results_on_seeds(condition, method, _winning_settings(sweep), metric)
        entries.append(entry)
    return entries


def entry_of_exact_problem(name, number, trials="auto", at_once=None):
    """Tune a problem whose expected results are known, and return its entry."""
    problem = exact.PROBLEMS[name]
    start = exact.start_of(name, number, 30)
    sweep = exact.tuned({"": problem}, start, number, trials, NOISE, at_once).variants[""]
    luck = np.random.default_rng([number, *name.encode()]).normal(0, NOISE, trainer.SEEDS)
    entry = _describe_search(sweep, "loss")
    entry["results"] = problem.exact(sweep.search.state.winner) * np.exp(luck)
    return entry


def _winning_settings(sweep):
    return trainer.Settings.of_point(sweep.search.state.winner)


def _describe_search(sweep, column):
    definition = sweep.definition
    first_runs = {trial: runs[:1] for trial, runs in group_by_trial(sweep.runs).items()}
    return {
        "runs": len(sweep.runs),
        "stages": sweep.stages,
        "trials": len(first_runs),
        "fields": len(definition.spaces),
        "scores": [run.rows[-1][column] for [run] in first_runs.values()],
    }
