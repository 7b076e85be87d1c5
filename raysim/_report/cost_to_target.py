"""Targets: the point at which a run first reaches a value of a metric, and its costs up to then."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence

import numpy as np

from raysim._core.common.common_metric_names import USUAL, metric_of_column
from raysim._core.plugin import ConfigError, shown
from raysim._report.column_formatting import Mode, better, direction, format_with_unit, label

HOW = "only loss and accuracy can be targets"


def first_index_at_target(values: Sequence[float] | np.ndarray, target: float, mode: Mode) -> int | None:
    """Return the index of the first value that is as good as the target, or None."""
    with np.errstate(invalid="ignore"):
        reached = (
            np.asarray(values, float) >= target if mode == "max" else np.asarray(values, float) <= target
        )
    return int(reached.argmax()) if reached.any() else None


def validate_target(where: str, target: Mapping[str, float], mode: Mode | None = None) -> None:
    """Raise ConfigError unless a target is one metric with a finite value, such as {accuracy: 0.9}.

    Args:
        where: the field's path, for the message.
        target: the given target.
        mode: "min" or "max", whichever is better; None to require a metric with a known direction.
    """
    if len(target) != 1:
        raise ConfigError(
            f"{where} is one metric with its value, such as {{accuracy: 0.9}}, got {shown(target)}."
        )
    [(metric, value)] = target.items()
    better(metric, mode, HOW)
    is_share = direction(metric) == "max" and metric_of_column(metric) not in USUAL
    if not math.isfinite(value) or (is_share and not 0 < value <= 1):
        raise ConfigError(
            f"{where} is {metric} {value:g}. It must be finite; an accuracy is above 0 and at most 1: 0.9 is 90 %."
        )


def in_words(target: Mapping[str, float]) -> str:
    """Format a target, such as "test accuracy ≥ 90 %"."""
    [(metric, value)] = target.items()
    return f"{label(metric)} {'≥' if better(metric, None, HOW) == 'max' else '≤'} {format_with_unit(metric, value)}"
