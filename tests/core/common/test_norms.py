"""Norms are right for all of float32, and ordinary rows have the bits of the plain formulas."""

import math

import pytest
import torch

from raysim._core.common.safe_norms import directions, norms, rescale_for_safe_norm
from tests.aggregators.rows import rows


def test_all_sizes_down_to_the_smallest_number():
    x_CP = (rows(1, 50).double() * 2.0 ** torch.arange(-149.0, 124, dtype=torch.float64)[:, None]).float()
    right_C1 = x_CP.double().norm(dim=1, keepdim=True)
    for squared, power in ((False, 1), (True, 0.5)):
        _, size_C1, unit_C1 = rescale_for_safe_norm(x_CP, squared=squared)
        torch.testing.assert_close(size_C1.double() ** power * unit_C1, right_C1, rtol=1e-6, atol=0)
    torch.testing.assert_close(directions(x_CP), (x_CP / right_C1).float())


@pytest.mark.parametrize("other", [1.0, 0.0, 1e-30, 1e30, math.inf, math.nan])
def test_ordinary_rows_keep_their_bits_beside_any_other(other):
    x_CP = rows(5, 1001)[:, 1:]
    x_CP[0] *= other
    assert torch.equal(norms(x_CP)[1:], x_CP.norm(dim=1)[1:])
    measured = rescale_for_safe_norm(x_CP, squared=True)
    assert torch.equal(measured.size[1:, 0], x_CP.square().sum(1)[1:])
    assert torch.equal(measured.rows[1:], x_CP[1:])
    assert bool(measured.size[0].isfinite()) == math.isfinite(other)


def test_other_devices_are_not_waited_for():
    """Tensors without values cannot be read."""
    assert directions(torch.empty(3, 4, device="meta")).shape == (3, 4)
