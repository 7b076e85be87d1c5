"""Configurations as vectors, in which a step of 1 is about a factor of ten."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from .space_to_axis import LINEAR, PER_DECADE, Axis, value_to_log_position
from .spaces import Listed, Space

Point = dict[str, Any]

BELOW = 0.5  # decades between the smallest value that was tried on a logarithmic axis, and 0


def is_learning_rate(path: str) -> bool:
    """Return whether a field is a learning rate or a part of its schedule, going by its name."""
    return any(name in ("lr", "learning_rate") or name.endswith("_lr") for name in path.split("."))


class Coordinates:
    """The coordinates of the fields that have more than one value; a learning rate comes first.

    A range or a list of numbers has one coordinate. Any other list has one for each value, since it has no order.

    Args:
        spaces: by field.
        tried: configurations, which place the 0 of a logarithmic axis.

    Attributes:
        paths: the fields.
        speeds_d: 1 for each coordinate of a learning rate or a momentum, which both scale a step; else 0.
    """

    def __init__(self, spaces: Mapping[str, Space], tried: Sequence[Point]) -> None:
        free = [path for path, space in spaces.items() if space.size > 1]
        self.paths = sorted(free, key=lambda path: not is_learning_rate(path))
        self._axes = {path: Axis(spaces[path]) for path in self.paths}
        self._lists = {
            p: _encode_listed_values(space) for p, space in spaces.items() if isinstance(space, Listed)
        }
        self._zeros = {
            path: min([axis.low, *(axis.position(p[path]) for p in tried if p[path] > 0)]) / PER_DECADE
            - BELOW
            for path, axis in self._axes.items()
            if axis.is_logarithmic
        }
        self._columns: dict[str, slice] = {}
        speeds: list[bool] = []
        for path in self.paths:
            space, width = spaces[path], self._lists[path].shape[1] if path in self._lists else 1
            self._columns[path] = slice(len(speeds), len(speeds) + width)
            speeds += [is_learning_rate(path) or (not isinstance(space, Listed) and space.complement)] * width
        self.speeds_d = np.array(speeds, float) * any(map(is_learning_rate, self.paths))

    def is_step_size_field(self, path: str) -> bool:
        """Return whether a field is a learning rate, or a momentum beside one."""
        return bool(self.speeds_d[self._columns[path]].any())

    def encode_points(self, points: Sequence[Point]) -> np.ndarray:
        """Return the coordinates of configurations: [n, d]."""
        return np.array(
            [np.hstack([self._encode_field_value(p, point[p]) for p in self.paths]) for point in points]
        )

    def _encode_field_value(self, path: str, value: Any) -> np.ndarray:
        axis = self._axes[path]
        if path in self._lists:
            return self._lists[path][round(axis.position(value))]
        if path in self._zeros and value == 0:
            return np.array([self._zeros[path]])
        return np.array([axis.position(value) / _positions_per_unit(axis)])

    def with_values(self, at_md: np.ndarray, values: Point) -> np.ndarray:
        """Return coordinates in which some fields have these values."""
        at_md = at_md.copy()
        for path, value in values.items():
            at_md[:, self._columns[path]] = self._encode_field_value(path, value)
        return at_md

    def snap_small_values_to_zero(self, at_md: np.ndarray, path: str, least: float) -> np.ndarray:
        """Return coordinates in which a field on a logarithmic axis is 0 wherever it was below a value."""
        is_below_m1 = at_md[:, self._columns[path]] < self._encode_field_value(path, least)
        return np.where(is_below_m1, self.with_values(at_md, {path: 0.0}), at_md)

    def within(self, at_md: np.ndarray, limits: Mapping[str, tuple[float, float]]) -> np.ndarray:
        """Return the nearest coordinates with a value of each list, and positions of ranges within these limits."""
        at_md = at_md.copy()
        for path, column in self._columns.items():
            if path in self._lists:
                at_md[:, column] = self._lists[path][self._nearest_choice_indices(path, at_md[:, column])]
            else:
                at_md[:, column] = at_md[:, column].clip(
                    *np.divide(limits[path], _positions_per_unit(self._axes[path]))
                )
        return at_md

    def _nearest_choice_indices(self, path: str, at_mc: np.ndarray) -> np.ndarray:
        return np.square(at_mc[:, None] - self._lists[path]).sum(-1).argmin(1)

    def fields_near_zero(self, at_d: np.ndarray) -> list[str]:
        """Return the fields on logarithmic axes whose coordinate is below all that were tried, but for 0."""
        return [path for path, zero in self._zeros.items() if at_d[self._columns[path]][0] < zero + BELOW]

    def decode_point(self, at_d: np.ndarray, halvings: int) -> Point:
        """Return the round values that are nearest to coordinates; see ``Axis.nearest``."""
        point = {}
        for path, column in self._columns.items():
            axis, at_c = self._axes[path], at_d[column]
            if path in self._lists:
                point[path] = axis.value(self._nearest_choice_indices(path, at_c[None])[0])
            else:
                point[path] = axis.nearest(float(at_c[0]) * _positions_per_unit(axis), halvings)
        return point


def _positions_per_unit(axis: Axis) -> float:
    """The positions in a step of 1."""
    return PER_DECADE if axis.space.log or getattr(axis.space, "complement", False) else LINEAR


def _encode_listed_values(space: Listed) -> np.ndarray:
    """The coordinates of a list's values: [values, 1] for different numbers, else [values, values]."""
    values = space.every()
    is_number = lambda value: type(value) in (int, float) and math.isfinite(value)
    if not all(map(is_number, values)) or len(set(values)) < len(values):
        return np.eye(len(values)) / math.sqrt(2)
    if min(values) > 0 and max(values) >= 3 * min(values):
        return np.array([[value_to_log_position(value) / PER_DECADE] for value in values])
    return np.argsort(np.argsort(values))[:, None] / max(1, len(values) - 1)
