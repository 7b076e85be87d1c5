"""A small experiment, and a study of two step sizes with two seeds."""

import raysim as rs
from raysim._jobs.study.outcomes_for_tests import read_samples
from raysim._jobs.study.pairwise_tests import PairwiseTests
from raysim._jobs.study.table_cells import ColumnCells, tabulate
from raysim._report.column_formatting import direction
from tests.tools.cli.small import FOUR_OF_TWELVE

EXPERIMENT = f"{FOUR_OF_TWELVE}rounds: 3\n"
TEXT = f"""{EXPERIMENT}study:
  seeds: 2
  variants:
    plain: {{}}
    slow: {{local.optimizer.lr: 0.01}}
"""


def made_up(runs, block=""):
    """A study that holds made-up runs. Labels such as "a, calm" give it conditions."""
    names = [
        ", ".join(dict.fromkeys(each)) for each in zip(*(label.split(", ") for label in runs), strict=True)
    ]
    fields = [
        f"{field}: {{{labels}}}" for field, labels in zip(("variants", "conditions"), names, strict=False)
    ]
    seeds = max(map(len, runs.values()))
    study = rs.Study.from_yaml(
        f"{EXPERIMENT}study: {{{', '.join(fields)}, {block}}}", name="tiny", seeds=seeds
    )
    study.runs = runs
    return study


def cells(runs, grid, column, target=None):
    """A column of made-up runs."""
    tests = PairwiseTests(column, read_samples(runs, column, target, 1, {}), direction(column), grid)
    return ColumnCells(runs, tests, grid.variants[0], target)


def tables(found, grid, columns, name):
    """Their two-way tables."""
    return tabulate(name, [cells(found, grid, column) for column in columns])
