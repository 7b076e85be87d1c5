"""Writes ``tables.npz``: what raysim's search chooses on real training, and how that does on new seeds.

    python -m tests.system.verdicts.make_tables MNIST_FOLDER

Run it after a change to the search. It needs g++. The optima are kept from the present file, so delete that after a
change to the trainer or the tasks.

The keys are "TABLE/NAME", and each array begins with the axes [tuning, condition, method]:

    results         [..., 64]: the winner's test metric on new seeds; infinite where it diverged
    optimum         the least geometric mean of that metric that is known for any settings
    runs, trials    how many the tuning took
    stages          in how many batches, one after the other
    fields          how many it tuned
    scores          [..., trials]: the validation metric of every trial on its first seed, padded with NaN

Tuning always minimises the loss.

FedAvg, FedProx, SCAFFOLD, FedAdam and FedAvgM are tuned with ``trials: auto``, from learning rates between 0.02 and 2.
The search is raysim's, but the runs come from a small trainer in C++, which a test compares with raysim. Regret is how
far a winner's test loss lies above that of the best settings from a refined grid, in the geometric mean of 64 new
seeds. A diverged run counts as three times the worst of the others. The present tables were made for release 0.10.0,
in about a quarter of an hour on one EPYC core. This prints their figures, and checks that the search is still the same:

    pytest -s -m "" tests/system/verdicts/test_search.py

    task                                   validation  searches  regret:  90th        runs to tune all five,
                                           examples              median   percentile  mean for one condition
    MNIST at 8 x 8, MLP, six conditions         3,000       120    1.1 %         4 %                     348
    Gaussian mixture, MLP, six conditions       1,200       120    0.9 %         4 %                     367
    Digits, linear                                144       100    3.4 %        12 %                     347
    teacher-student regression, MLP                80       100    6.5 %        44 %                     673

The search's constants are fitted to other seeds of these tasks, so only the mixture is an independent test. The
regression is the hard case: 3 of its 100 winners diverge on at least one of the 64 seeds, and half of FedAdam's end
over 40 % above its optimum, which lies right beside divergence.

Eight more problems have results that are known exactly: SGD, heavy ball, Nesterov and MaSS on least squares, and FedAvg
and FedAvgM on quadratic clients. With 5 % of noise and starts up to 30 times off, 64 searches have a median regret of
1.4 %, and 5 % at the 90th percentile.

``at_once: 12`` takes up to 40 % more runs. Its mean regret is lower on four kinds of task, and 0.3 points higher on the
mixture; 7 of its winners on the regression diverge on some seed. Its constants are fitted to some of these searches, so
the figures may be optimistic.
"""

import argparse
import gc
import tempfile
from pathlib import Path
from typing import NamedTuple

import numpy as np

from tests.system.verdicts import tasks, tunings
from tests.system.verdicts.optima import find_optimum, typical_result
from tests.tuning.search import exact

FILE = Path(__file__).with_name("tables.npz")


class Job(NamedTuple):
    """The tunings of one task, which give a table for each metric."""

    task: str
    repeats: int
    trials: int | str = "auto"
    metrics: tuple = ("loss",)
    at_once: int | None = None

    def table_name(self, metric):
        name = "exact" if self.task == "exact" else f"{self.task} {metric}"
        if self.at_once:
            return f"{name}, {self.at_once} at once"
        return name if self.trials == "auto" else f"{name}, {self.trials} trials"

    @property
    def numbers(self):
        return range(tunings.FIRST_TUNING, tunings.FIRST_TUNING + self.repeats)


JOBS = [
    Job("mnist", 4, metrics=("loss", "error")),
    Job("digits", 20),
    Job("teacher", 20),
    Job("exact", 8),
    Job("fresh", 4),
    Job("exact", 8, trials=12),
    Job("exact", 8, at_once=12),
    Job("mnist", 4, at_once=12),
    Job("digits", 20, at_once=12),
    Job("teacher", 20, at_once=12),
    Job("fresh", 4, at_once=12),
]


def make_exact_table(job):
    entries = [
        tunings.entry_of_exact_problem(name, number, job.trials, job.at_once)
        | {"optimum": exact.optimum(name)[1]}
        for number in job.numbers
        for name in exact.PROBLEMS
    ]
    return _stack_entries(job.table_name("loss"), entries, (job.repeats, len(exact.PROBLEMS), 1))


def make_training_tables(job, conditions):
    entries = {metric: [] for metric in job.metrics}
    for number in job.numbers:
        for condition in conditions:
            sweeps = tunings.tune_methods(condition, number, job.trials, job.at_once)
            for metric in job.metrics:
                entries[metric] += tunings.entries_of_methods(condition, sweeps, metric)
    shape = (job.repeats, len(conditions), len(tasks.METHODS))
    tables = {}
    for metric in job.metrics:
        tables |= _stack_entries(job.table_name(metric), entries[metric], shape)
    return tables


def optima_of_task(tables, task, metric, conditions):
    """Return the optima of all tables of a task: the known ones, unless a winner does better."""
    names = [key.removesuffix("/results") for key in tables if key.endswith("/results")]
    names = [name for name in names if name.startswith(f"{task} {metric}")]
    known = [tables[f"{name}/optimum"][0] for name in names if f"{name}/optimum" in tables]
    if not known:
        known = [[[find_optimum(each, method, metric) for method in tasks.METHODS] for each in conditions]]
    winners = [np.exp(np.log(tables[f"{name}/results"]).mean(-1)).min(0) for name in names]
    optimum = np.min([*known, *winners], axis=0)
    return {f"{name}/optimum": np.broadcast_to(optimum, tables[f"{name}/runs"].shape) for name in names}


def regrets(tables, name):
    """Return how far each winner of a table lies above its optimum, as a share of it."""
    return typical_result(tables[f"{name}/results"]) / tables[f"{name}/optimum"] - 1


def summarise_table(tables, name):
    median, high = np.quantile(regrets(tables, name), [0.5, 0.9], method="nearest")
    diverged = np.isinf(tables[f"{name}/results"]).any(-1)
    return (
        f"{name}: median regret {median:.1%}, 90th percentile {high:.1%}; {diverged.sum()} of {diverged.size} winners "
        f"diverge on some seed; {tables[f'{name}/runs'].sum(-1).mean():.1f} runs for each condition"
    )


def _stack_entries(name, entries, shape):
    table = {}
    for key in entries[0]:
        values = [np.asarray(entry[key]) for entry in entries]
        if values[0].ndim:
            width = max(value.shape[-1] for value in values)
            values = [_shorten_digits(_pad(value, width)) for value in values]
        table[f"{name}/{key}"] = np.reshape(values, shape + values[0].shape)
    return table


def _pad(values, width):
    padded = np.full((*values.shape[:-1], width), np.nan)
    padded[..., : values.shape[-1]] = values
    return padded


def _shorten_digits(values):
    """Keep 16 bits, about five digits, which makes the compressed file smaller."""
    mantissas, exponents = np.frexp(values)
    return np.ldexp(np.round(mantissas * 2**16), exponents - 16).astype("f4")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("mnist", help="a folder with MNIST's four files, at any depth")
    parser.add_argument("--only", nargs="+", metavar="TABLE", help='renew only these, such as "teacher loss"')
    arguments = parser.parse_args()
    jobs = [job for job in JOBS if not arguments.only or job.table_name("loss") in arguments.only]
    tables = dict(np.load(FILE)) if FILE.exists() else {}
    gc.freeze()  # collections would go through all of torch's objects again and again
    with tempfile.TemporaryDirectory() as folder:
        mnist = Path(folder, "mnist.npz")
        tasks.write_small_mnist(arguments.mnist, mnist)
        mixture = Path(folder, "mixture.npz")
        tasks.write_mixture(mixture)
        conditions = {
            "fresh": tasks.mixture_conditions(mixture),
            "mnist": tasks.mnist_conditions(mnist),
            "digits": [tasks.DIGITS],
            "teacher": [tasks.TEACHER],
        }
        for job in jobs:
            if job.task == "exact":
                tables |= make_exact_table(job)
            else:
                tables |= make_training_tables(job, conditions[job.task])
                for metric in job.metrics:
                    tables |= optima_of_task(tables, job.task, metric, conditions[job.task])
            np.savez_compressed(FILE, **tables)
            for metric in job.metrics:
                print(summarise_table(tables, job.table_name(metric)), flush=True)


if __name__ == "__main__":
    main()
