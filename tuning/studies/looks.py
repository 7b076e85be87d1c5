"""The looks of a tuned study: after each it has a valid answer, and only the variants in open pairs go on.

A look tunes further, and runs the chosen values on more seeds. These begin with the same one in every look, so values
that stay keep their runs. Test examples choose no values, so the looks' chances of a false winner add up at most.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

import numpy as np

from raysim._core.plugin import ConfigError
from raysim._jobs.study.difference_estimates import LEVEL

from .plan import SEEDS, StudyPlan
from .results import StudyResults, build_tables

LEVELS = (0.01, 0.015, 0.025)  # each look's chance of a false winner; together ``LEVEL``
_ONE_LOOK = (1, 2)  # the looks of the searches if the study has one: they go on while much is left to gain


def limit_first_look(plan: StudyPlan) -> dict[str, tuple[int, int]]:
    """Tell the searches how far the first look goes, and return each label's least and most runs in the whole study.

    Under ``max_runs``, the most runs are only shares of it, since one label may use what another leaves.

    Raises:
        ConfigError: ``max_runs`` leaves no room for an answer.
    """
    tuning = plan.tuning
    labels = list(plan.variants())
    looks = (1, 1) if plan.takes_looks else _ONE_LOOK
    cells_L = np.array([len(plan.family(label)) for label in labels])
    compared_L = cells_L * plan.seeds
    first_L, least_L, most_L = compared_L + (tuning.run_limits(looks) if tuning else np.zeros((3, 1), int))
    cap = plan.settings.max_runs or math.inf
    if cap < first_L.sum():
        raise ConfigError(
            f"study.max_runs is {cap:,}, but the first answer takes at least {first_L.sum():,} runs. Raise it, or "
            "write fewer seeds or trials."
        )
    allowed_L = _share_runs(cap, first_L, most_L)
    for label, runs in zip(labels, (allowed_L - compared_L).tolist(), strict=True) if tuning else ():
        plan.require_tuning().allow(label, looks, runs if cap < most_L.sum() else math.inf, plan.takes_looks)
    if cap < most_L.sum():
        least_L = first_L
    elif tuning and plan.takes_looks and len(plan.settings.layout.variants) > 1:
        allowed_L = _share_runs(cap, most_L, cells_L * sum(SEEDS) + tuning.run_limits((1, len(SEEDS)))[-1])
    return dict(zip(labels, zip(least_L.tolist(), allowed_L.tolist(), strict=True), strict=True))


def _share_runs(cap: float, needed_L: np.ndarray, wanted_L: np.ndarray) -> np.ndarray:
    """Return the runs of each label: those that it needs, and the same share for all of the others that it wants."""
    if cap >= wanted_L.sum():
        return wanted_L
    further_L = np.cumsum(wanted_L - needed_L)
    return needed_L + np.diff(further_L * int(cap - needed_L.sum()) // further_L[-1], prepend=0)


def take_looks(
    plan: StudyPlan, take: Callable[[StudyPlan, Sequence[str]], StudyResults | None]
) -> Iterator[StudyResults]:
    """Yield the results after each look. Call ``limit_first_look`` before.

    Args:
        plan: the plan of the first look.
        take: makes or reads the runs that some labels have in a plan; it returns None if it finds none to read.
    """
    labels = list(plan.variants())
    earlier = None
    compared: set[tuple[str, int, int]] = set()
    while results := take(plan, labels):
        level = LEVELS[plan.look - 1] if plan.takes_looks else LEVEL
        results = replace(results, level=level, earlier=earlier, renewed=tuple(labels))
        if plan.tuning is None:
            yield results
            return
        for label in labels:
            trial = results.trials[label].winner[0].trial
            compared |= {(cell.label, trial, i) for cell in plan.family(label) for i in range(plan.seeds)}
        labels = _open_labels(results)
        spent = len(compared) + sum(len(each.runs) for each in results.trials.values())
        outlook, fits = _describe_next_look(plan, labels, spent)
        yield (earlier := replace(results, outlook=outlook, goes_on=fits))
        if not fits:
            return
        plan = replace(results.plan, looks={**plan.looks, **dict.fromkeys(labels, plan.look + 1)})
        for label in labels:
            results.plan.require_tuning().allow(label, (plan.look, plan.look))


def _open_labels(results: StudyResults) -> list[str]:
    plan = results.plan
    if not plan.takes_looks or plan.look == len(SEEDS):
        return []
    tables = build_tables(results, with_tuning=False)
    labels = tables.tests(tables.verdict_column()).open_labels(plan.settings.baseline)
    # The metric that the compared runs share may then depend on all winners.
    return list(plan.variants()) if labels and plan.require_tuning().varies_loss else labels


def _describe_next_look(plan: StudyPlan, labels: Sequence[str], spent: int) -> tuple[str, bool]:
    """Return a sentence on the runs that the next look would take, and whether the study takes it."""
    tuning = plan.require_tuning()
    cap = plan.settings.max_runs or math.inf
    if tuning.is_paused:
        return (
            f"study.max_runs has cut the searches short after {spent:,} runs. With a higher one, they go on.",
            False,
        )
    if not labels:
        return "", False
    runs = sum(
        tuning.count_probes(label, plan.look + 1) + len(plan.family(label)) * SEEDS[plan.look]
        for label in labels
    )
    text = f"Look {plan.look + 1} of {len(SEEDS)} takes up to {runs:,} more runs."
    if spent + runs <= cap:
        return text, True
    return f"{text} To go on, repeat the study with study.max_runs={spent + runs}.", False
