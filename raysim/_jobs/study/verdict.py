"""Puts into sentences which variant of a study has won, and by which statistical procedure."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence

from raysim._jobs.study.conditions import Grid
from raysim._jobs.study.difference_estimates import CORRELATION, FAILURE, NO_HEADROOM, TOLERANCE
from raysim._jobs.study.pairwise_tests import OVERALL, PairwiseTests
from raysim._report.column_formatting import label, unit

WITHIN = f"within {100 * TOLERANCE:g} %"
MAX_NAMES = 5  # in a short sentence
MAX_OPEN = 2  # pairs whose intervals it gives
MAX_PERCENT = 10_000  # an interval that reaches further says nothing
ONE_SEED = "One seed cannot tell a difference from chance."
UNTESTED = "The differences have not been tested."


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
    """Return the verdict on a column across all conditions, as one sentence."""
    grid = tests.grid
    if len(grid.variants) < 2:
        return f"Only {quote_names(grid.variants)} has run, so there is nothing to compare."
    condition = grid.conditions[0] if len(grid.conditions) == 1 else OVERALL
    if all(len(sample.values) < 2 for sample in tests.samples.values()):
        return f"{describe_best_means(tests)} {ONE_SEED}"
    best = tests.best(condition)
    if not best or not any(map(tests.best, grid.conditions)):
        return describe_best_means(tests)
    return _describe_winner(tests, best[0], condition)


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
    """Return a sentence for each column and condition that has a best variant."""
    return [_describe_winner(tests, best[0], each) for tests, each in asked if (best := tests.best(each))]


def _describe_winner(tests: PairwiseTests, best: str, condition: str | None) -> str:
    """Return a sentence with the winner's least certain lead, those that it equals, and the pairs that are open."""
    estimates = {
        v: found for v in tests.grid.variants if v != best and (found := tests.estimate(v, best, condition))
    }
    rivals: dict[str, list[str]] = {"better": [], "equal": [], "undecided": [], "worse": []}
    for variant in sorted(estimates, key=lambda variant: estimates[variant].behind):
        rivals[tests.answer(variant, best, condition)].append(variant)
    clauses = []
    if beaten := rivals["worse"]:
        clauses.append(_describe_lead(tests, best, beaten[0], condition))
        if beaten[1:]:
            clauses[-1] += f", and also beats {quote_first_names(beaten[1:])}"
    else:
        clauses.append(f"has the best mean by {label(tests.column)}")
    if rivals["better"]:
        clauses.append(f"on a typical seed it loses to {quote_first_names(rivals['better'])}")
    if rivals["equal"]:
        start = tests.typical(best, condition)
        margin = max(estimates[variant].tolerance for variant in rivals["equal"])
        size, unit_text = _format_change(tests, start, tests.scale.change_at(start, margin))
        clauses.append(f"it equals {quote_first_names(rivals['equal'])} within {size} {unit_text}")
    for variant in rivals["undecided"][:MAX_OPEN]:
        clauses.append(
            f'against "{variant}" it is undecided, {_describe_open_pair(tests, best, variant, condition)}'
        )
    if more := rivals["undecided"][MAX_OPEN:]:
        clauses.append(f"so it is against {quote_first_names(more)}")
    where = {None: "Across all conditions, ", "": ""}.get(condition, f'Under "{condition}", ')
    return f'{where}"{best}" {"; ".join(clauses)}.'


def _describe_lead(tests: PairwiseTests, best: str, rival: str, condition: str | None) -> str:
    """Return how far the winner is ahead of a variant that it beats, as a predicate."""
    estimate = tests.estimate(rival, best, condition)
    gap = tests.gap(best, rival, condition)
    name = label(tests.column)
    if estimate is None or math.isnan(gap[0]):
        return f'beats "{rival}" by {name}, if runs without a value count as poor results'
    start = tests.typical(rival, condition)
    near, far = sorted(gap, key=abs)
    (least, unit_text), (most, _) = (_format_change(tests, start, end) for end in (near, far))
    size = (
        least
        if least == most
        else f"at least {least.removeprefix('over ')}"
        if estimate.other.mean == math.inf or _size_of_change(tests, start, far) > MAX_PERCENT
        else f"{least} to {most}"
    )
    is_listed = all(name in tests.listed for name, _, variant in tests.grid.cells() if variant == rival)
    settings = "any of its listed settings" if is_listed else "any setting near those tried"
    reach = f" can reach with {settings}" if estimate.own.mean else ""
    return (
        f'has {size} {unit_text} {"higher" if tests.mode == "max" else "lower"} {name} than "{rival}"{reach}'
    )


def _describe_open_pair(tests: PairwiseTests, best: str, rival: str, condition: str | None) -> str:
    estimate = tests.estimate(rival, best, condition)
    if estimate and math.inf in (estimate.own.mean, estimate.other.mean):
        unknown = rival if estimate.own.mean == math.inf else best
        return f'since the trials of "{unknown}" are too few to rule out better settings'
    gap = tests.gap(best, rival, condition)
    if math.isnan(gap[0]):
        return "since some runs have no value"
    start = tests.typical(rival, condition)
    if max(_size_of_change(tests, start, end) for end in gap) > MAX_PERCENT:
        return "since the seeds are too few to bound the gap"
    lower, higher = (" ".join(_format_change(tests, start, end)) for end in gap)
    return f"between {lower} lower and {higher} higher"


def _size_of_change(tests: PairwiseTests, start: float, change: float) -> float:
    """Return a change from some result in per cent of it; for a fraction, in points."""
    return 100 * abs(change if unit(tests.column) == "fraction" else change / (start or math.nan))


def _format_change(tests: PairwiseTests, start: float, change: float) -> tuple[str, str]:
    """Return the size of a change from some result, and its unit."""
    size = _size_of_change(tests, start, change)
    text = f"{size:,.0f}" if 3 <= size <= MAX_PERCENT else f"{size:.2g}"
    if 99.5 <= size < 100:  # "100 % lower" would say that nothing is left
        text = "over 99"
    return text, "points" if unit(tests.column) == "fraction" else "%"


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
    has_headroom = any(sample.headroom != NO_HEADROOM for sample in samples)
    if has_headroom:
        yield (
            "The mean headroom of the variant that is behind is taken from the lead, and its variance is added to the "
            "squared standard error, with Satterthwaite's degrees of freedom, unless two variants agree in all trials "
            "and results."
        )
    if len(tests.grid.conditions) > 1:
        correlation = f", between which headrooms have a correlation of {CORRELATION:g}" * has_headroom
        yield f"The overall verdict tests each seed's mean over the conditions{correlation}."
    yield from _describe_levels(tests)
    if what != "results" and max(values, default=0) > 0.5:
        yield "For errors above a half, that tolerance shrinks by the factor (1 - error) / error."


def _describe_levels(tests: PairwiseTests) -> Iterator[str]:
    looks = [tests]
    while earlier := looks[0].earlier:
        looks.insert(0, earlier)
    if tests.earlier:
        yield f"The study took {len(looks)} looks; variants in open pairs were tuned further and got more seeds."
    levels = ", then ".join(f"{100 * each.level:g} %" for each in looks)
    yield (
        f"A variant is better if its test passes Holm's correction over all pairs of the table, at the level {levels}. "
        f"Otherwise two variants are equal if the interval of their ratio at the corrected level lies {WITHIN}, and "
        "else undecided."
    )
