"""Counts right and false winners of tuned studies on the stored landscapes. Only the training is replaced.

    python -m tests.system.verdicts.looks [TASK ...] [--studies 90] [--trials 6]

All methods of a task have the same optimum. Each pair is a study of its own, in which one method's results are made
worse by a known gap. "tables" is the share of studies of all methods that have any false winner.

The manual's table is that of the tasks cifar2 mnist mixture teacher2, and takes half an hour. With --trials 12, false
winners stay at 3 to 6 % of the pairs, and a gap of 25 % is found in 91, 46, 23 and 5 % of the studies.
"""

import argparse
import itertools
import math
from typing import NamedTuple

import numpy as np
from raysim.tuning.studies.looks import LEVELS
from raysim.tuning.studies.plan import SEEDS

import raysim as rs
from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.difference_estimates import LEVEL, Headroom, VariantSample
from raysim._jobs.study.pairwise_tests import PairwiseTests
from tests.system.verdicts import landscapes, tunings
from tests.system.verdicts.tasks import DIGITS
from tests.tuning.search.exact import finish_searches
from tuning.variants.variant_headroom import VariantTrials

POINT = 1 / 0.59  # per cent of the error rate in a point of accuracy, on CIFAR-10
GAPS = (0, POINT, 2, 5, 10, 25)  # per cent


class Look(NamedTuple):
    """A variant at the end of a look, with all its runs so far."""

    results: np.ndarray
    headroom: Headroom
    runs: int
    level: float


def take_looks(landscape, method, number, trials="auto"):
    """Return all looks that a variant could take. Each number has its own start, draws and seeds."""
    seed = 24_000 + 300 * number
    start = tunings.starting_rate(7 * number + len(method) + ord(method[-1]))
    experiment = DIGITS.experiment(method, start, seed)
    sweep = rs.Study("judge", {"": experiment}, tune={"trials": trials, "seed": 2 * number}).tuning.variants[
        ""
    ]

    def rows_of_run(_, point, seed):
        return [{"round": 1, "loss": (loss := landscape.run(point, seed)[0]), "val_loss": loss}]

    looks = []
    compared = set()
    plan = zip(SEEDS, LEVELS, strict=True) if trials == "auto" else [(15, LEVEL)]
    for look, (seeds, level) in enumerate(plan, 1):
        sweep.search.allow((look, look))
        finish_searches({"": sweep}, rows_of_run)
        found = VariantTrials(sweep)
        compared |= {(found.winner[0].trial, i) for i in range(seeds)}
        results = np.array([landscape.run(found.winner[0].values, seed + i)[1] for i in range(seeds)])
        looks.append(Look(results, found.headroom(), len(sweep.runs) + len(compared), level))
    return looks


def run_study(variants, gap=0):
    """Return the last tests and the mean runs of some variants' looks; the last variant is made worse by the gap."""
    labels = [str(i) for i in range(len(variants))]
    samples = {}
    runs = {}
    tests = None
    going_on = labels
    for looks in zip(*variants, strict=True):
        for label in going_on:
            look = looks[int(label)]
            results = look.results * (1 + gap / 100 * (label == labels[-1]))
            failed = np.flatnonzero(np.isinf(results)).tolist()
            samples[label] = VariantSample(dict(enumerate(results)), failed, headroom=look.headroom)
            runs[label] = look.runs
        grid = Grid.without_conditions(labels)
        tests = PairwiseTests(
            "loss", dict(samples), "min", grid, level=looks[0].level, earlier=tests, renewed=going_on
        )
        if not (going_on := tests.open_labels("0")):
            break
    return tests, np.mean(list(runs.values()))


def tune_task(task, studies, trials="auto"):
    """Return the looks of each method in each study."""
    methods = landscapes.read(task)
    return [[take_looks(each, name, i, trials) for name, each in methods.items()] for i in range(studies)]


def summarise(studies):
    """Return per cent of false winners in pairs and in tables, and by gap those found and the runs of a variant."""
    pairs = [pair for study in studies for pair in itertools.permutations(study, 2)]
    outcomes = [[run_study(pair, gap) for gap in GAPS] for pair in pairs]
    answers = np.array([[tests.answer("0", "1") for tests, _ in each] for each in outcomes])
    tables = [run_study(study)[0] for study in studies]
    has_winner = [
        any(each.answer(*pair) == "better" for pair in itertools.permutations(each.samples, 2))
        for each in tables
    ]
    return {
        "false": 100 * np.isin(answers[:, 0], ["better", "worse"]).mean(),
        "tables": 100 * np.mean(has_winner),
        "found": dict(zip(GAPS, 100 * (answers == "better").mean(0), strict=True)),
        "equal": dict(zip(GAPS, 100 * (answers == "equal").mean(0), strict=True)),
        "runs": dict(zip(GAPS, np.mean([[runs for _, runs in each] for each in outcomes], 0), strict=True)),
        "regret": 100
        * np.median(
            [np.log(looks[-1].results).clip(max=math.log(3)).mean() for study in studies for looks in study]
        ),
    }


def describe(found):
    listed = lambda name, first=0: " ".join(f"{found[name][gap]:3.0f}" for gap in GAPS[first:])
    return (
        f"false {found['false']:4.1f}, tables {found['tables']:2.0f} | found {listed('found', 1)} | "
        f"runs {listed('runs')} | equal {listed('equal')} | regret {found['regret']:.1f}"
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("tasks", nargs="*", default=[*landscapes.CHOSE_THE_DESIGN, *landscapes.HELD_OUT])
    parser.add_argument("--studies", type=int, default=90)
    parser.add_argument("--trials", type=int, default=None, help="a short search, with one look of 15 seeds")
    arguments = parser.parse_args()
    print(
        f"Per cent, at gaps of {', '.join(f'{gap:.2g}' for gap in GAPS)} %. {POINT:.2g} % is a point on CIFAR-10."
    )
    for task in arguments.tasks:
        studies = tune_task(task, arguments.studies, arguments.trials or "auto")
        print(f"{task:9}{describe(summarise(studies))}", flush=True)


if __name__ == "__main__":
    main()
