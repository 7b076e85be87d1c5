"""Finds the hyper-parameters that tuning has set so that they switch a part of the method off."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from raysim._experiment.config.list_fields import format_field_value

from ..search.configuration_vectors import is_learning_rate
from ..storage.run_records import Run

OF_METHOD = ("rule.", "local.", "uplink.", "downlink.")
NEGLIGIBLE = 1e-4
"""Share of the largest value that was tried, up to which a rule's strength or a momentum counts as 0."""


def describe_switched_off(best: Mapping[str, Any], runs: Sequence[Run], neutral: Mapping[str, Any]) -> str:
    """Return a sentence on the best values that are 0 or neutral, if others were tried; "" if there are none.

    Args:
        best: the best configuration, by field.
        runs: all runs of its search.
        neutral: the values with which the method is its special case, as far as they are known.
    """
    off = {
        path: value
        for path, value in best.items()
        if _is_effectively_neutral(path, value, [run.values.get(path) for run in runs], neutral.get(path, 0))
    }
    if not off:
        return ""
    values = " and ".join(f"{path}={format_field_value(value)}" for path, value in off.items())
    return f"Tuning chose {values}. That switches this part of the method off, so the results do not show its effect."


def _is_effectively_neutral(path: str, value: Any, tried: list[Any], neutral: Any) -> bool:
    numbers = [each for each in tried if type(each) in (int, float)]
    if (
        not path.startswith(OF_METHOD)
        or is_learning_rate(path)
        or value not in numbers
        or len(set(numbers)) < 2
    ):
        return False
    can_vanish = path.endswith(".momentum") or (path.startswith("rule.") and not path.endswith(".eps"))
    return value in (0, neutral) or (can_vanish and 0 < value <= NEGLIGIBLE * max(numbers))
