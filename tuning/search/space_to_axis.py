"""Maps each search space to a numeric axis, whose positions are the round values that an adaptive search may try.

They are round numbers that do not depend on where the search began, so two searches that end near the same optimum
choose the same value.
"""

from __future__ import annotations

import json
import math
from typing import Any

import numpy as np

from .spaces import DIGITS, Listed, Space

DECADE = (1, 1.25, 1.5, 2, 2.5, 3, 4, 5, 6, 8, 10)
"""The values of a logarithmic axis from 1 to 10. Each is at most a third above the one before."""
PER_DECADE = len(DECADE) - 1
LINEAR = 20  # positions between the ends of a linear range
_LARGEST = 30 * PER_DECADE  # beyond 1e30, float32 has little room left
_LOGS = np.log10(DECADE)


def value_to_log_position(value: float) -> float:
    """Return the position of a positive number: 0 for 1, 10 for 10, and whole numbers for the values of ``DECADE``."""
    decade, rest = divmod(math.log10(value), 1)
    return round(PER_DECADE * decade + float(np.interp(rest, _LOGS, range(len(DECADE)))), 6)


def log_position_to_value(position: float) -> float:
    """Return the number at a position of ``value_to_log_position``, with three digits."""
    decade, rest = divmod(position, PER_DECADE)
    return float(f"{10 ** (decade + np.interp(rest, range(len(DECADE)), _LOGS)):.3g}")


class Axis:
    """The positions of a space's values. Those of a range go on beyond its ends.

    Args:
        space: the space.

    Attributes:
        low, high: the positions of its ends.
    """

    def __init__(self, space: Space) -> None:
        self.space = space
        if isinstance(space, Listed):
            self._values = space.every()
            self.low, self.high = -0.5, len(self._values) - 0.5
        else:
            self.low, self.high = self.position(space.low), self.position(space.high)

    @property
    def is_listed(self) -> bool:
        """True if there are no values but those of a list."""
        return isinstance(self.space, Listed)

    @property
    def is_logarithmic(self) -> bool:
        """True for a logarithmic range of real numbers, which leaves out 0."""
        return not isinstance(self.space, Listed) and self.space.log and not self.space.whole

    def spacing(self, halvings: int) -> float:
        """Return the distance between neighbours: 1, or less in a narrow range; then halved so many times."""
        if self.is_listed:
            return 1.0
        narrow = max(0, math.ceil(math.log2(PER_DECADE / (self.high - self.low)) - 0.01))
        return 0.5 ** (narrow + halvings)

    def position(self, value: Any) -> float:
        """Return the position of a coded value."""
        space = self.space
        if isinstance(space, Listed):
            return float([json.dumps(each) for each in self._values].index(json.dumps(value)))
        if space.complement:
            return -value_to_log_position(1 - value)
        if space.log:
            return value_to_log_position(value)
        return LINEAR * (value - space.low) / (space.high - space.low)

    def value(self, position: float) -> Any:
        """Return the coded value at a position, or at the nearest one that exists."""
        space = self.space
        if isinstance(space, Listed):
            return self._values[min(max(round(position), 0), len(self._values) - 1)]
        position = min(max(position, -_LARGEST), _LARGEST)
        if space.complement:
            return round(1 - log_position_to_value(-min(position, 9 * PER_DECADE)), 12)
        unit = (space.high - space.low) / LINEAR
        value = round(space.low + position * unit, DIGITS - math.floor(math.log10(unit)))
        value = log_position_to_value(position) if space.log else value
        step = space.step or (1 if space.whole else 0)
        if step:
            value = float(f"{max(round(value / step), 1 if space.log else -math.inf) * step:.12g}")
        return round(value) if space.whole else value

    def nearest(self, position: float, halvings: int) -> Any:
        """Return the round value that is nearest to a position."""
        space, spacing = self.space, self.spacing(halvings)
        if isinstance(space, Listed) or space.log or space.complement or space.whole or space.step:
            return self.value(round(position / spacing) * spacing)
        decade, rest = divmod(math.log10(spacing * (space.high - space.low) / LINEAR), 1)
        step = (1 if rest < 0.2 else 2 if rest < 0.5 else 5 if rest < 0.85 else 10) * 10**decade
        return float(f"{round(self.value(position) / step) * step:.12g}")

    def neighbour(self, value: Any, side: int, halvings: int) -> Any:
        """Return the next round value below (-1) or above (1); the value itself if there is none."""
        spacing = self.spacing(halvings)
        steps = side * self.position(value) / spacing
        first = math.floor(steps + 0.1) + 1  # three digits put a round value a little beside its position
        others = (self.value(side * (first + i) * spacing) for i in range(PER_DECADE * 4))
        return next((other for other in others if other != value or type(other) is not type(value)), value)
