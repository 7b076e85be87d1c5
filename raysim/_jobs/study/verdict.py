"""Puts into sentences which variant of a study has won, and by which statistical procedure."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from statistics import fmean

from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.difference_estimates import FAILURE, LEVEL, LUCK_CORRELATION, TOLERANCE
from raysim._jobs.study.pairwise_tests import OVERALL, PairwiseTests
from raysim._report.column_formatting import is_cost_column, label, unit

WITHIN = f"within {100 * TOLERANCE:g} %"
MAX_NAMES = 5  # in a short sentence
MAX_REASONS = 2
ONE_SEED = "One seed cannot tell a difference from chance."
SECOND_LOOK = (
    f"If you add seeds and look again, the chance of a false winner rises from {100 * LEVEL:g} % to at most "
    f"{200 * LEVEL:g} %."
)


def quote_names(variants: Iterable[str]) -> str:
    """Return labels for a sentence."""
    return ", ".join(f'"{variant}"' for variant in variants)


def quote_first_names(names: Sequence[str]) -> str:
    """Return the first few labels, and the number of the others."""
    if len(names) <= MAX_NAMES:
        return quote_names(names)
    return f"{quote_names(names[: MAX_NAMES - 2])} and {len(names) - MAX_NAMES + 2:,} more"


def format_cell_labels(labels: Collection[str], grid: Grid) -> str:
    """Return a few labels for a sentence, with a variant's name in the place of all its cells."""
    whole = {v for v in grid.variants if all(grid.label(v, c) in labels for c in grid.conditions)}
    names = {name: variant for name, _, variant in grid.cells() if variant in whole}
    return quote_first_names(list(dict.fromkeys(names.get(name, name) for name in labels)))


def summarise_verdict(tests: PairwiseTests) -> str:
    """Return the verdict on a column across all conditions, with its size and its reason."""
    grid = tests.grid
    if len(grid.variants) < 2:
        return f"Only {quote_names(grid.variants)} has run, so there is nothing to compare."
    condition = grid.conditions[0] if len(grid.conditions) == 1 else OVERALL
    if all(len(sample.values) < 2 for sample in tests.samples.values()):
        return f"{describe_best_means(tests)} {ONE_SEED}"
    best = tests.best(condition)
    if not best or not any(map(tests.best, grid.conditions)):
        return describe_best_means(tests)
    return " ".join(_describe_winner(tests, best, condition, quote_first_names))


def describe_best_means(tests: PairwiseTests) -> str:
    """Return a sentence on the variants that have the best mean most often, without any test."""
    conditions = tests.grid.conditions
    name = label(tests.column)
    wins = Counter(variant for condition in conditions for variant in tests.best(condition))
    if wins:
        most = max(wins.values())
        where = f", under {most} of {len(conditions)} conditions" if len(conditions) > 1 else ""
        return f"Best by {name}: {quote_first_names([v for v in wins if wins[v] == most])}{where}."
    if not any(math.isfinite(sample.mean) for sample in tests.samples.values()):
        return f"There is no best variant by {name}, since none has a result with all its seeds."
    if tests.mode is None:
        return f"There is no best variant by {name}, since neither more nor less is known to be better."
    return f"There is no best variant by {name}, since it means different things for the variants."


def describe_verdicts(asked: Iterable[tuple[PairwiseTests, str | None]]) -> list[str]:
    """Return a line for each column and condition that has a best variant, and what a second look would cost."""
    lines = []
    advises_seeds = False
    for tests, condition in asked:
        if best := tests.best(condition):
            undecided = _rivals_by_test_outcome(tests, best, condition)["undecided"]
            advises_seeds |= any(
                math.isfinite(tests.seeds_to_decide(v, best[0], condition)) for v in undecided
            )
            lines.append(" ".join(_describe_winner(tests, best, condition, quote_names)))
    return [*lines, SECOND_LOOK] if advises_seeds else lines


def _rivals_by_test_outcome(
    tests: PairwiseTests, best: Sequence[str], condition: str | None
) -> dict[str, list[str]]:
    others: dict[str, list[str]] = {"better": [], "equal": [], "undecided": [], "worse": []}
    for variant in tests.grid.variants:
        if variant not in best and tests.estimate(variant, best[0], condition):
            others[tests.answer(variant, best[0], condition)].append(variant)
    return others


def _describe_winner(
    tests: PairwiseTests, best: Sequence[str], condition: str | None, quote: Callable[[Sequence[str]], str]
) -> Iterator[str]:
    """Yield the winner, the size of its lead, and what is and is not decided."""
    where = {None: " across all conditions", "": ""}.get(condition, f' under "{condition}"')
    yield f"Best by {label(tests.column)}{where}: {quote(best)}."
    subject = "It" if len(best) == 1 else f'"{best[0]}"'
    others = _rivals_by_test_outcome(tests, best, condition)
    if len(best) > 1:
        yield "They have the same mean."
    yield from _describe_lead(
        tests, best[0], [each for group in others.values() for each in group], condition
    )
    if others["better"]:
        yield f"{subject} has the best mean, but on a typical seed it loses to {quote(others['better'])}."
    if others["worse"]:
        yield f"{subject} beats {quote(others['worse'])}."
    if others["equal"]:
        yield f"{subject} equals {quote(others['equal'])} {WITHIN}."
    by_reason: dict[str, list[str]] = {}
    for variant in others["undecided"]:
        by_reason.setdefault(_explain_undecided_pair(tests, variant, best[0], condition), []).append(variant)
    for reason, variants in list(by_reason.items())[:MAX_REASONS]:
        yield f"Undecided against {quote(variants)}: {reason}."
    if more := [variant for variants in list(by_reason.values())[MAX_REASONS:] for variant in variants]:
        yield f"Also undecided against {quote(more)}."
    failed = [v for name, c, v in tests.grid.cells() if condition in (c, None) and _has_failed(tests, name)]
    if failed:
        yield f"Some runs of {quote(list(dict.fromkeys(failed)))} have no value, and count as poor results."


def _has_failed(tests: PairwiseTests, name: str) -> bool:
    return name in tests.samples and bool(tests.samples[name].failed)


def _describe_lead(
    tests: PairwiseTests, best: str, others: Sequence[str], condition: str | None
) -> Iterator[str]:
    """Yield how far the winner's mean is ahead of the next one, on average over the conditions that count."""
    conditions = tests.grid.conditions if condition is None else [condition]

    def mean_of(variant: str) -> float:
        return fmean(tests.samples[tests.grid.label(variant, c)].mean for c in conditions)

    rivals = [variant for variant in others if math.isfinite(mean_of(variant) - mean_of(best))]
    if not rivals:
        return
    sign = 1 if tests.mode == "max" else -1
    rival = max(rivals, key=lambda variant: sign * mean_of(variant))
    top = mean_of(best)
    second = mean_of(rival)
    gap = sign * (top - second)
    if gap <= 0:
        return
    if unit(tests.column) == "fraction":
        size = f"{_format_two_digits(100 * gap)} points"
    elif min(top, second) > 0:
        size = f"{_format_two_digits(100 * gap / second)} %"
    else:
        size = _format_two_digits(gap)
    side = "higher" if sign > 0 else "lower"
    tuned = " with the settings found" if any(sample.luck for sample in tests.samples.values()) else ""
    yield f'Its mean is {size} {side} than that of "{rival}"{tuned}.'


def _format_two_digits(number: float) -> str:
    return f"{number:,.0f}" if number >= 10 else f"{number:.2g}"


def _explain_undecided_pair(tests: PairwiseTests, variant: str, best: str, condition: str | None) -> str:
    """Return why a pair is undecided, as a clause."""
    seeds = tests.seeds_to_decide(variant, best, condition)
    if math.isfinite(seeds):
        return f"about {seeds} seeds would decide"
    if tests.is_behind_special_case(variant, best, condition):
        return f'other settings would make it the same method as "{best}", so the gap is one of tuning'
    conditions = tests.grid.conditions if condition is None else [condition]
    labels = [tests.grid.label(each, c) for each in (variant, best) for c in conditions]
    if short := next(filter(None, map(tests.shortage, labels)), None):
        trials, needed = short
        return f"{trials} trials are too few to rule out better settings, and `tune: true` would take about {needed}"
    lucks = [tests.samples[name].luck for name in labels]
    if math.inf in lucks:
        return "too few trials learned anything to rule out better settings"
    if any(lucks):
        evaluations = " or with more frequent evaluations" * is_cost_column(tests.column)
        return (
            f"a gap of this size could close in a second search{evaluations}, so more seeds will hardly help"
        )
    return "the seeds differ too much for a gap of this size"


def describe_test_procedure(tests: PairwiseTests) -> Iterator[str]:
    """Yield the sentences of a paper from which the answers can be recomputed, as far as they apply to a column."""
    samples = tests.samples.values()
    values = [value for sample in samples for value in sample.values.values() if math.isfinite(value)]
    what = "results"
    if tests.scale.is_share and max(values, default=0) <= 1:
        what = f"errors (1 - {label(tests.column)})"
        values = [1 - value for value in values]
    yield f"Two variants are compared by a two-sided t-test on the logarithms of their {what}, paired by seed."
    if len({tuple(sample.values) for sample in samples}) > 1:
        yield "Variants without a common seed get Welch's test."
    if min(values, default=0) < 0:
        yield "If a pair has a negative result, its results are divided by their mean size instead."
    if 0 in values:
        yield "A result of 0 counts as half of the least positive one, or of one step of a count."
    if any(sample.failed for sample in samples):
        yield (
            f"A run that diverges or misses the target counts as {FAILURE} times the pair's worst result, with a "
            f"variance of at least (ln {FAILURE})² / 12, and rules out equality."
        )
    if any(sample.step for sample in samples):
        yield "The variance of a count is at least that of its rounding, (step / result)² / 12."
    has_luck = any(sample.luck for sample in samples)
    if has_luck:
        yield (
            "The tuning variance of each variant is added to the squared standard error, with Satterthwaite's degrees "
            f"of freedom, unless all their results agree and neither variance reaches {TOLERANCE**2:g}."
        )
    if len(tests.grid.conditions) > 1:
        correlation = f", between which tuning errors have a correlation of {LUCK_CORRELATION:g}" * has_luck
        yield f"The overall verdict tests each seed's mean over the conditions{correlation}."
    yield (
        f"A variant is better if its test passes Holm's correction over all pairs of the table, at the "
        f"{100 * LEVEL:g} % level. Otherwise two variants are equal if the {100 - 200 * LEVEL:g} % interval of their "
        f"ratio lies {WITHIN}, and else undecided."
    )
    if what != "results" and max(values, default=0) > 0.5:
        yield "For errors above a half, that tolerance shrinks by the factor (1 - error) / error."
