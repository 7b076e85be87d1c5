"""Configurations that differ from a good one in a field or two.

They need no model, so a search that is resumed on another machine finds the same ones.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Iterator, Mapping, Sequence

import numpy as np

from .configuration_vectors import Coordinates, Point, is_learning_rate
from .space_to_axis import Axis
from .spaces import Space

DOUBLE = 3  # positions of a logarithmic axis that make a factor of two
LEAP = 6  # and a factor of four
MARGIN = 0.05  # decades, or 12 %, that a learning rate keeps from one that diverged
ALIKE = 1.5  # decades by which the other fields of that trial may differ
NEAR = 0.15  # decades within which a trial stands for another configuration


class LocalSteps:
    """Steps along the ranges of a search. They may lead to configurations that are invalid or have been tried.

    Args:
        spaces: by field.
        points: the configurations that were tried.
        scores: their scores.
    """

    def __init__(self, spaces: Mapping[str, Space], points: Sequence[Point], scores: Sequence[float]) -> None:
        self._spaces = spaces
        self._points = points
        self._coordinates = Coordinates(spaces, points)
        self._axes = {path: Axis(spaces[path]) for path in self._coordinates.paths}
        self._rates = [
            path for path, axis in self._axes.items() if is_learning_rate(path) and axis.is_logarithmic
        ]
        self._diverged_nd = self._coordinates.encode_points(points)[np.isinf(scores)]

    def higher_lr_points(self, centre: Point, doublings: Sequence[float]) -> Iterator[Point]:
        """Yield the first learning rate doubled so many times, alone and with half the second, short of divergence.

        The model follows a valley in which one rate makes up for the other. That valley often has a shallow dip at a
        low rate of the clients, and its deepest point just before they diverge.
        """
        for times in doublings if self._rates else ():
            higher = self._shift_field(centre, self._rates[0], times * DOUBLE)
            if not self.is_unlikely_to_diverge(higher):
                return
            yield higher
            for second in self._rates[1:2]:
                yield self._shift_field(higher, second, -DOUBLE)

    def beyond(self, good: Sequence[Point]) -> Iterator[Point]:
        """Yield a leap past the lowest and the highest value of some trials, in each range that scales no step.

        Good trials may agree only because they all have much the same value there.
        """
        for path, axis in self._axes.items():
            if axis.is_listed or self._coordinates.is_step_size_field(path):
                continue
            for side, extreme in ((-1, min), (1, max)):
                leap = self._shift_field(extreme(good, key=operator.itemgetter(path)), path, side * LEAP)
                # A field without any effect would be followed for ever.
                if leap[path] and axis.low - 3 * LEAP <= axis.position(leap[path]) <= axis.high + 3 * LEAP:
                    yield leap

    def is_unlikely_to_diverge(self, point: Point) -> bool:
        """Return whether no trial diverged that is like a configuration, with smaller or hardly larger steps."""
        if not self._rates:
            return True
        offsets_nd = self._offsets_from_diverged(point)
        offsets_nd[:, 0] += MARGIN
        counts_nd = np.where(self._coordinates.speeds_d > 0, offsets_nd >= 0, np.abs(offsets_nd) <= ALIKE)
        return not counts_nd.all(1).any()

    def is_unexplored(self, point: Point) -> bool:
        """Return whether no trial is near a configuration."""
        points = [*self._points, point]
        at_nd = Coordinates(self._spaces, points).encode_points(
            points
        )  # which puts 0 below the new value too
        return bool(np.abs(at_nd[:-1] - at_nd[-1]).max(1).min() > NEAR)

    def distance_to_divergence(self, point: Point) -> float:
        """Return the decades to the nearest trial that diverged, in the fields that scale a step if there are any."""
        distances_nd = np.abs(self._offsets_from_diverged(point))
        if self._rates:
            distances_nd *= self._coordinates.speeds_d
        return float(distances_nd.max(1).min(initial=math.inf))

    def _offsets_from_diverged(self, point: Point) -> np.ndarray:
        return self._coordinates.encode_points([point]) - self._diverged_nd

    def _shift_field(self, point: Point, path: str, positions: float) -> Point:
        axis = self._axes[path]
        if axis.is_logarithmic and point[path] == 0:
            return point
        value = axis.nearest(axis.position(point[path]) + positions, 0)
        if not axis.is_listed and value < 0 <= axis.value(axis.low):  # users' own code would not refuse it
            return point
        return point | {path: value}
