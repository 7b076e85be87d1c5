"""Which values colours and axes leave out, and which they keep."""

import math

import numpy as np
import pytest

from raysim._report.figures.axis_range import RangeWithoutOutliers

GOOD = [0.30, 0.31, 0.33, 0.36]


@pytest.mark.parametrize(
    ("values", "mode", "expected"),
    [
        ([*GOOD, 2.3], "min", (0.30, 0.36, False)),
        ([*GOOD, 1e300, math.inf, math.nan], "min", (0.30, 0.36, False)),
        ([*GOOD, 2.2, 2.25, 2.3, 2.31, 2.32, 2.4], "min", (0.30, 0.36, False)),  # most are bad
        ([0.3, 0.3, 0.3, 0.3, 0.31, 9], "min", (0.30, 0.31, False)),
        ([-5.0, -4.9, -4.7, 80], "min", (-5.0, -4.7, False)),
        ([96, 95, 93, 92, 10], "max", (92, 96, False)),
        ([1, 2, 3, 4, 1e6], None, (1, 4, False)),
        ([-1e6, 1, 2, 3, 4], None, (1, 4, False)),
        ([1e-6, 1e-5, 1e-4, 1e-3, 1e30], "min", (1e-6, 1e-3, True)),
        # Nothing is left out of these.
        ([1, 2, 3, 4, 5, 6, 7], "min", (1, 7, False)),
        ([1e-6, 1e-4, 1e-2, 1], "min", (1e-6, 1, True)),
        ([96, 10], "max", (10, 96, False)),
        ([96.20, 96.21, 96.22, 95.9], "max", (95.9, 96.22, False)),
        ([1, 1 + 1e-9, 1 + 2e-9, 1.5], "min", (1, 1.5, False)),
        ([0.0], "min", (0, 0, False)),
        ([0.267, 0.268, 0.27, 0.275, 0.333, 0.364], "min", (0.267, 0.364, False)),
        ([95.0, 94.9, 94.8, 94.6, 90, 85], "max", (85, 95, False)),
    ],
)
def test_the_range(values, mode, expected):
    found = RangeWithoutOutliers.of(values, mode)
    assert (found.low, found.high, found.log) == expected
    finite = np.array(values)[np.isfinite(values)]
    assert (found.below, found.above) == (finite.min() < found.low, finite.max() > found.high)


def test_a_cap_leaves_out_any_number_of_values_but_not_all():
    values = [0.3, 1e5, 1e10, 1e15, 1e20]
    assert RangeWithoutOutliers.of(values, "min", cap=4.6).high == 0.3
    assert RangeWithoutOutliers.of(values[1:], "min", cap=4.6).high == 1e20
