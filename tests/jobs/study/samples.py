"""Pairwise tests of made-up values, the looks of a study, and what it would say of them."""

import math

from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.difference_estimates import VariantSample
from raysim._jobs.study.pairwise_tests import PairwiseTests
from raysim._jobs.study.verdict import describe_verdicts
from tuning.studies.looks import LEVELS
from tuning.studies.plan import SEEDS


def sample(values, first=0, **options):
    by_seed = dict(enumerate(map(float, values), first))
    return VariantSample(by_seed, [seed for seed, value in by_seed.items() if math.isnan(value)], **options)


def compare(*samples, column="loss", mode="min", **options):
    """The variants are named "a", "b" and so on."""
    named = dict(zip("abcdefghij", samples, strict=False))
    return PairwiseTests(column, named, mode, Grid.without_conditions(named), **options)


def compare_under(conditions, variants, sample_of):
    """Compares losses. ``sample_of`` takes a variant and a condition."""
    grid = Grid(tuple(conditions), tuple(variants))
    return PairwiseTests("loss", {name: sample_of(v, c) for name, c, v in grid.cells()}, "min", grid)


def verdict(tests, condition=""):
    [sentence] = describe_verdicts([(tests, condition)])
    return sentence


def looks():
    """The seeds and the level of each look of a tuned study."""
    return list(zip(SEEDS, LEVELS, strict=True))
