"""Moves an adaptive sweep on from stage to stage, and at last runs its best configurations with further seeds."""

from __future__ import annotations

from collections.abc import Iterable

from raysim.report import judging

from ..definition import SweepDefinition
from ..records import Run
from ..results.table import summary_table
from ..sweep_block import FINALISTS
from .adaptive import Outlook

MOST_FINALISTS = 3 * FINALISTS


def extend(definition: SweepDefinition, runs: Iterable[Run]) -> bool:
    """Add the next stage to a sweep whose due runs have all ended; return whether there is one."""
    search, points = definition.search, definition.points
    by_key = {run.key: run for run in runs}
    if search is None or any(key not in by_key for key in definition.due):
        return False
    ended = [by_key[key] for key in definition.due]
    if all(run.status == "failed" for run in ended):  # other values will hardly help
        return False
    if len(points) < definition.most_points:
        order = _in_order(ended, definition)
        outlook = _outlook([run for run in ended if run.trial == order[0]], definition)
        new = search.next_stage([points[trial] for trial in order], outlook)
        points += new[: definition.most_points - len(points)]
        if new:
            return True
        definition.most_points = len(points)
    return _add_finalists(definition, _in_order(ended, definition))


def _add_finalists(definition: SweepDefinition, order: list[int]) -> bool:
    """The best learning rate on one seed is often close to divergence, and may lose on others."""
    finalists = definition.finalists
    if not definition.block.rechecks or order[0] in finalists or len(finalists) >= MOST_FINALISTS:
        return False
    finalists += [trial for trial in order if trial not in finalists][:FINALISTS]
    return True


def _in_order(runs: list[Run], definition: SweepDefinition) -> list[int]:
    return summary_table(runs, definition)["trial"].tolist()


def _outlook(runs: list[Run], definition: SweepDefinition) -> Outlook:
    """What the best configuration does, judged by the loss on the examples that it is ranked by."""
    block = definition.block
    if any(run.status_at(block.at) == "diverged" for run in runs):
        return "diverges"
    judged = next(iter(judging.target_of(block.at) or ()), block.metric)
    return "stuck" if judging.is_stuck(runs[0].rows, judged) else "learns"
