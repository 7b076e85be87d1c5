"""Finds varied fields that change what a metric means, such as the loss function, and explains the ranking."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from raysim._jobs.study.comparable_metrics import OF_THE_LOSS, fields_defining_column, is_loss_column
from raysim._report.column_formatting import label

from ..search.spaces import Listed, Space


def _varied_paths_under(spaces: Mapping[str, Space], parts: Collection[str]) -> list[str]:
    several = [
        path for path, space in spaces.items() if not isinstance(space, Listed) or len(space.values) > 1
    ]
    return [path for path in several if any(f"{path}.".startswith(f"{part}.") for part in parts)]


def fields_changing_loss(spaces: Mapping[str, Space]) -> list[str]:
    """Return the varied fields that make the loss another function."""
    return _varied_paths_under(spaces, OF_THE_LOSS)


def fields_changing_metric(column: str, spaces: Mapping[str, Space], by_function: bool = False) -> list[str]:
    """Return the varied fields that change what a column means; ``by_function``: an evaluation function measures."""
    function = [] if column.startswith("train_") else ["evaluation.function"]
    return _varied_paths_under(spaces, [*function, *fields_defining_column(column, by_function)])


def incomparable_metric_warning(column: str, spaces: Mapping[str, Space], by_function: bool = False) -> str:
    """Return a warning if configurations cannot be compared by a column, else ""."""
    fields = fields_changing_metric(column, spaces, by_function)
    if not fields:
        return ""
    return (
        f"{' and '.join(fields)} may change what the {label(column)} means, so its values may not be comparable. Rank "
        "by a metric that all configurations share; evaluation.metrics adds some."
    )


def explain_ranking_metric(column: str, spaces: Mapping[str, Space]) -> str:
    """Return why a sweep that varies the loss ranks by this column; "" for other sweeps."""
    fields = fields_changing_loss(spaces)
    if not fields or is_loss_column(column):
        return ""
    return f"The loss depends on {' and '.join(fields)}, so configurations rank by {label(column)} instead."
