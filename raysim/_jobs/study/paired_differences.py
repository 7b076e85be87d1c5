"""Each variant's paired difference to a baseline, with the outcome of its test, as numbers and as a table."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Any

import pandas as pd

from raysim._jobs.study.pairwise_tests import OVERALL, PairwiseTests
from raysim._jobs.study.verdict import WITHIN
from raysim._report.column_formatting import label, scale
from raysim._report.formatted_table import WrittenTable
from raysim._report.paired_statistics import MeanDifference, paired_difference

_COLUMNS = (
    *("variant", "baseline", "metric", "difference", "low", "high", "seeds", "clear"),
    *("answer", "overall", "p_value", "luck", "seeds_to_decide", "gap_low", "gap_high"),
)
_WITHOUT_DIRECTION = {"better": "lower", "worse": "higher"}


def differences_dataframe(columns: Sequence[PairwiseTests], baseline: str) -> pd.DataFrame:
    """Return a row for each column and each label but the baseline's; see ``Study.differences``."""
    rows = [
        _difference_row(tests, v, baseline, c)
        for tests in columns
        for _, c, v in _non_baseline_cells(tests, baseline)
    ]
    return pd.DataFrame(rows, columns=_COLUMNS)


def _difference_row(tests: PairwiseTests, variant: str, baseline: str, condition: str) -> tuple[Any, ...]:
    estimate = tests.estimate(variant, baseline, condition)
    return (
        tests.grid.label(variant, condition),
        tests.grid.label(baseline, condition),
        tests.column,
        *_difference_to_baseline(tests, variant, baseline, condition),
        tests.answer(variant, baseline, condition) in ("better", "worse"),
        _test_outcome_text(tests, variant, baseline, condition),
        _test_outcome_text(tests, variant, baseline, OVERALL),
        estimate.p_value if estimate else math.nan,
        round(estimate.loser_headroom.mean, 5) if estimate else math.nan,
        tests.seeds_to_decide(variant, baseline, condition),
        *tests.gap(variant, baseline, condition),
    )


def difference_table(
    name: str, columns: Sequence[PairwiseTests], baseline: str, ranked: Sequence[str]
) -> WrittenTable:
    """Return the differences with units. Columns in which all variants agree are left out, unless they are ranked."""
    rivals = list(_non_baseline_cells(columns[0], baseline))
    heads = ["variant"]
    rows = [[cell] for cell, _, _ in rivals]
    notes: tuple[str, ...] = ()
    for tests in columns:
        differences = [_difference_to_baseline(tests, v, baseline, c) for _, c, v in rivals]
        if tests.column not in ranked and all(each.difference == 0 for each in differences):
            continue
        heads.append(label(tests.column))
        for row, difference, (_, condition, variant) in zip(rows, differences, rivals, strict=True):
            gap = tests.gap(variant, baseline, condition)
            words = [_format_difference(tests.column, difference.difference, *gap)]
            if tests.estimate(variant, baseline, condition):
                words.append(_test_outcome_text(tests, variant, baseline, condition))
            row.append(", ".join(filter(None, words)) or "–")
        if any(not each.seeds and math.isfinite(each.low) for each in differences):
            notes = ("Variants without a seed in common with the baseline are not paired (Welch's test).",)
    title = f'{name}: difference to "{baseline}", paired by seed (interval of the gap); equal means {WITHIN}'
    return WrittenTable(title, tuple(heads), tuple(map(tuple, rows)), notes=notes)


def _non_baseline_cells(tests: PairwiseTests, baseline: str) -> Iterator[tuple[str, str, str]]:
    return ((name, c, v) for name, c, v in tests.grid.cells() if v != baseline and name in tests.samples)


def _difference_to_baseline(
    tests: PairwiseTests, variant: str, baseline: str, condition: str
) -> MeanDifference:
    """Return variant - baseline; NaN if they cannot be compared."""
    own = tests.grid.label(variant, condition)
    other = tests.grid.label(baseline, condition)
    is_comparable = other in tests.samples and tests.is_comparable(other, own)
    return paired_difference(tests.samples[own].values, tests.samples[other].values if is_comparable else {})


def _test_outcome_text(tests: PairwiseTests, variant: str, baseline: str, condition: str | None) -> str:
    answer = tests.answer(variant, baseline, condition)
    return answer if tests.mode else _WITHOUT_DIRECTION.get(answer, answer)


def _format_difference(column: str, difference: float, low: float, high: float) -> str:
    """Format a difference and its interval in one unit, with three digits of the largest number; "" if it has none."""
    if not math.isfinite(difference):
        return ""
    numbers = [difference, low, high] if low < high else [difference]
    largest = max(abs(number) for number in numbers if math.isfinite(number))
    if not largest:
        return "0"
    divisor, unit = scale(column, largest)
    decimals = 2 - math.floor(math.log10(largest / divisor))
    style = f"+z,.{max(0, decimals)}f" if -5 < decimals < 8 else "+.2e"
    mean, *ends = (format(number / divisor, style).replace("inf", "∞") for number in numbers)
    interval = f"({', '.join(ends)})" if ends else ""
    return " ".join(filter(None, (mean, interval, unit.replace("%", "points"))))
