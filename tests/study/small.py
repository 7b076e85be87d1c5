"""A small experiment, and a study of two step sizes with two seeds."""

from raysim.study.cells import Cells
from raysim.study.differences import Comparison
from tests.cli.small import FOUR_OF_TWELVE

EXPERIMENT = f"{FOUR_OF_TWELVE}rounds: 3\n"
TEXT = f"""{EXPERIMENT}study:
  seeds: 2
  variants:
    plain: {{}}
    slow: {{local.optimizer.lr: 0.01}}
"""


def tables(found, grid, columns, name):
    """The two-way tables of made-up runs."""
    comparison = Comparison(
        found, {label: grid.label(grid.variants[0], c) for label, c, _ in grid.cells()}, columns, None
    )
    return [
        Cells(found, grid, comparison.contest(column), grid.variants[0]).table(name) for column in columns
    ]
