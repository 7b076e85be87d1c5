"""Power and false alarms of the verdict, on studies that are resampled from stored tunings of real training.

`pytest -s -m "" tests/system/verdicts/test_verdicts.py` prints them side by side. Tunings are few, so the shares are
rough.
"""

import functools
import itertools
from pathlib import Path

import numpy as np
import pytest

from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.difference_estimates import VariantSample
from raysim._jobs.study.pairwise_tests import OVERALL, PairwiseTests
from tuning.variants.tuning_variance import estimate_tuning_relative_sd

STUDIES = 200
GAP = 1.25
TEST_IMAGES = 4000


@functools.cache
def read(task):
    with np.load(Path(__file__).with_name("tables.npz")) as stored:
        return {key.partition("/")[2]: stored[key] for key in stored if key.startswith(f"{task}/")}


@functools.cache
def luck_of(task, *cell):
    table = read(task.replace("error", "loss"))  # by which it was tuned
    scores = table["scores"][cell]
    return estimate_tuning_relative_sd(
        scores[~np.isnan(scores)], table["finalists"][cell], table["fields"][cell], table["settled"][cell]
    )


def study(task, rivals, luck=luck_of, includes=None):
    """The tests of some rivals, each a tuning, a method, the seeds that were drawn, and a factor on its results."""
    results = read(task)["results"]
    grid = Grid(tuple(map(str, range(results.shape[1]))), tuple(map(str, range(len(rivals)))))
    samples = {}
    special = set()
    for name, condition, variant in grid.cells():
        tuning, method, drawn, factor = rivals[int(variant)]
        cell = tuning, int(condition), method
        values = factor * results[cell][drawn].astype(float)
        failed = np.flatnonzero(np.isinf(values)).tolist()
        samples[name] = VariantSample(
            dict(enumerate(values)), failed, ("error" in task) / TEST_IMAGES, luck(task, *cell)
        )
        if includes is not None and includes[cell]:
            special.add((name, grid.label("0", condition)))
    return PairwiseTests("loss", samples, "min", grid, includes=lambda *pair: pair in special)


def answers(tests):
    """[condition, variant, other]; the last condition is all of them together."""
    names = tests.grid.variants
    conditions = [*tests.grid.conditions, OVERALL]
    return np.array([[[a != b and tests.answer(a, b, c) for b in names] for a in names] for c in conditions])


def copies(task, seeds, is_tuned=True, factor=1, luck=luck_of):
    """Yield the answers on two tunings of a method; untuned, on one setting with different seeds."""
    rng = np.random.default_rng(seeds)
    tunings, _, methods, stored = read(task)["results"].shape
    for method in itertools.islice(itertools.cycle(range(methods)), STUDIES):
        first, second = rng.choice(tunings, 2, replace=False)
        drawn = rng.choice(stored, (2, seeds), replace=False)
        if is_tuned:
            yield answers(
                study(task, [(first, method, drawn[0], factor), (second, method, drawn[0], 1)], luck)
            )
        else:
            yield answers(study(task, [(first, method, each, 1) for each in drawn], lambda *_: 0))


def false_alarms(*arguments, **options):
    """The share of tables with any winner among copies."""
    return np.mean([(found == "worse").any() for found in copies(*arguments, **options)])


def power(task, seeds, studies=STUDIES):
    """The shares of true gaps over 25 % that are found, and called equal; of those over 10 %, found overall."""
    table = read(task)
    tunings, _, methods, stored = table["results"].shape
    if methods == 1:
        found = np.array(list(copies(task, seeds, factor=GAP)))[:, :-1, 0, 1]
        return np.mean(found == "worse"), np.mean(found == "equal"), np.nan
    rng = np.random.default_rng(seeds)
    found = []
    for tuning in itertools.islice(itertools.cycle(range(tunings)), studies):
        drawn = rng.choice(stored, seeds, replace=False)
        rivals = [(tuning, method, drawn, 1) for method in range(methods)]
        found.append(answers(study(task, rivals, includes=table["includes_first"])))
    logs = np.log(table["optimum"][0])
    gaps = logs[:, :, None] - logs[:, None, :]
    large = np.array(found)[:, :-1][:, gaps > np.log(GAP)]
    overall = np.array(found)[:, -1][:, gaps.mean(0) > np.log(1.1)]
    return np.mean(large == "worse"), np.mean(large == "equal"), np.mean(overall == "worse")


LEAST_POWER = {
    "mnist error": 0.6,
    "mnist loss": 0.6,
    "exact": 0.8,
    "teacher loss": 0.6,
    "digits loss": 0.25,
    "fresh loss": 0.7,
}
FEW_TRIALS = [f"{task}, 6 trials" for task in ("mnist loss", "digits loss", "teacher loss", "exact")]
FEW_TRIALS += [f"{task}, 12 trials" for task in ("digits loss", "exact")]


@pytest.mark.slow
@pytest.mark.parametrize("task", [*LEAST_POWER, *FEW_TRIALS])
def test_true_gaps_are_found_and_copies_have_no_winner(task):
    # MNIST has only a few such gaps, and its power is so near the limit that 200 studies fall on either side.
    found, equal, overall = power(task, 15, 1000 if task in ("mnist error", "mnist loss") else STUDIES)
    tuned, untuned = ([false_alarms(task, n, is_tuned) for n in (3, 5, 15)] for is_tuned in (True, False))
    print(
        f"\n{task}: found with 15 seeds {found:.0%}, with 5 {power(task, 5)[0]:.0%}, overall {overall:.0%}; "
        f"called equal {equal:.1%}; false winners in per cent with 3, 5 and 15 seeds: "
        f"tuned {100 * np.array(tuned)}, untuned {100 * np.array(untuned)}"
    )
    assert found >= LEAST_POWER.get(task, 0)
    assert equal <= 0.05
    assert max(untuned) <= 0.1
    # The goal of 10 % is missed on the task that had no part in choosing the formula. One of its 120 searches settled
    # on a plateau 35 % above the optimum, which no trial shows; with four tunings, it is in every tenth table.
    assert max(tuned) <= (0.15 if task == "fresh loss" else 0.1)


def test_the_judge_fails_a_rule_that_forgets_the_luck_of_tuning():
    assert false_alarms("teacher loss", 15, luck=lambda *_: 0) > 0.1
