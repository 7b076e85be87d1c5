"""Moves an adaptive sweep on from stage to stage, and at last runs its best configurations with further seeds.

Every run is stored with its configuration. A sweep that is resumed takes these as they are, so it goes on in the same
way on another machine or with another release. The model is asked only for configurations that have no run.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from raysim.report import judging

from ..records import Run, group_by_trial
from ..results.table import summary_table
from ..sweep_block import FINALISTS
from .adaptive import STAGE
from .coordinates import Point
from .scores import scores_of

if TYPE_CHECKING:
    from ..definition import SweepDefinition

MOST_FINALISTS = 3 * FINALISTS


def take_stored(definition: SweepDefinition, runs: Sequence[Run], has_same_budget: bool = True) -> None:
    """Let a search go on from the configurations of its stored runs.

    Args:
        definition: the sweep, before its first stage has been extended.
        runs: the stored runs.
        has_same_budget: whether they were made with its trials and further seeds, so that its finalists stand too.
    """
    if definition.search is None:
        return
    trials = group_by_trial(run for run in runs if run.trial >= 0)
    course = definition.course
    course.stored = {
        trial: {p: group[0].values[p] for p in definition.spaces} for trial, group in trials.items()
    }
    definition.points = _with_stored(definition.points, 0, course.stored)
    further = definition.seeds[definition.block.seeds :] if has_same_budget else ()
    course.rechecked = [trial for trial, group in trials.items() if any(run.seed in further for run in group)]
    if course.rechecked:
        definition.most_points = max(trials) + 1
        del definition.points[definition.most_points :]


def extend(definition: SweepDefinition, runs: Iterable[Run]) -> bool:
    """Add the next stage to a sweep whose due runs have all ended; return whether there is one.

    A sweep also has none while it waits for the winners of its special cases.
    """
    by_key, course = {run.key: run for run in runs}, definition.course
    if definition.search is None or course.winner or any(key not in by_key for key in definition.due):
        return False
    ended = [by_key[key] for key in definition.due]
    if all(run.status == "failed" for run in ended):  # other values will hardly help
        course.has_ended = True
        return False
    if len(definition.points) < definition.most_points:
        new = _next_points(definition, ended)
        if new or new is None:
            definition.points += new or []
            return bool(new)
        definition.most_points = len(definition.points)
    order = summary_table(ended, definition)["trial"].tolist()
    if finalists := _next_finalists(definition, order):
        definition.finalists += finalists
        return True
    if not course.is_waiting:
        course.has_ended, course.winner = True, definition.points[order[0]]
    return False


def _next_points(definition: SweepDefinition, ended: list[Run]) -> list[Point] | None:
    """The configurations of the next stage; [] if the search is over, and None if it must wait."""
    search, points, course = definition.search, definition.points, definition.course
    assert search is not None
    room = definition.most_points - len(points)
    size = min(STAGE - (len(points) - len(search.first_stage())) % STAGE, room)
    stored = [course.stored[i] for i in range(len(points), len(points) + size) if i in course.stored]
    if len(stored) == size:
        return stored
    trials = group_by_trial(ended)
    scores = scores_of(trials, definition.block, definition.mode)
    winners = [point for point in _winners_of_special_cases(definition) if point not in points]
    # Their trials are kept free whether or not they have ended, since that must not change the search.
    reserved = len(course.special_cases)
    has_settled = definition.block.is_open_ended and search.has_settled(points, scores)
    if has_settled or room <= reserved:
        if course.is_waiting and not stored:
            return None
        if winners or has_settled:
            return _with_stored(winners[:size], len(points), course.stored) or stored
        reserved = 0
    best = trials[scores.index(min(scores))][0]
    judged = next(iter(judging.target_of(definition.block.at) or ()), definition.block.metric)
    new = search.next_stage(points, scores, size, judging.is_stuck(best.rows, judged))
    return _with_stored(new[: room - reserved], len(points), course.stored)


def _with_stored(proposed: list[Point], first: int, stored: dict[int, Point]) -> list[Point]:
    """The configurations from a number on: the stored ones, and in their gaps those that are proposed."""
    others = [point for point in proposed if point not in stored.values()]
    numbers = range(first, first + len(proposed))
    return [stored[i] if i in stored else (others.pop(0) if others else proposed[i - first]) for i in numbers]


def _winners_of_special_cases(definition: SweepDefinition) -> list[Point]:
    points = (definition.as_special_case(case.winner) for case in definition.course.special_cases)
    return sorted({repr(point): point for point in points if point}.values(), key=repr)


def _next_finalists(definition: SweepDefinition, order: list[int]) -> list[int]:
    """The best learning rate on one seed is often close to divergence, and may lose on others."""
    finalists, course = definition.finalists, definition.course
    if not definition.block.rechecks:
        return []
    if order[0] not in finalists and len(finalists) < MOST_FINALISTS:
        return [trial for trial in order if trial not in finalists][:FINALISTS]
    if course.is_waiting:  # which of them ends first must not change the stacks
        return []
    winners = _winners_of_special_cases(definition)
    special = [trial for trial, point in enumerate(definition.points) if point in winners]
    return [trial for trial in dict.fromkeys([*course.rechecked, *special]) if trial not in finalists]
