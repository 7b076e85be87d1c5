"""Tight error bounds and extreme floats for QSGD, natural, ternary and random-k compression."""

import math

import pytest
import torch

import raysim as rs
from tests.compressors.senders import rows, sender

c = rs.compressors
DRAWS = 4000


def half_way(d, levels):
    """Return a row whose numbers are half way between two levels of its Euclidean norm, if possible.

    |v_j| = ||v|| / √d is half way if s/√d is k + 1/2; beyond d = 4s² all numbers are below the first level.
    """
    assert d > 4 * levels**2 or math.isclose(levels / math.sqrt(d) % 1, 0.5)
    return torch.ones(d)


def below_the_largest(d, levels):
    """Return one and d - 1 smaller equal numbers, at the worst position for so many levels."""
    row_P = torch.full((d,), (math.sqrt(levels**2 + d - 1) - levels) / (d - 1))
    row_P[0] = 1
    return row_P


def exact(levels, norm="l2"):
    return c.QSGD(levels=levels, bucket=None, norm=norm)


@pytest.mark.parametrize(
    ("compressor", "x_P"),
    [
        *[(exact(s), half_way(d, s)) for d, s in [(64, 1), (100, 3), (36, 3), (4, 3)]],
        *[(exact(s, "max"), below_the_largest(d, s)) for d, s in [(65, 1), (100, 3), (10, 7)]],
        (c.Natural(), torch.full((50,), 4 / 3)),
        (c.Ternary(), below_the_largest(65, 1)),
        (c.RandomK(fraction=0.2), rows(1)[0]),
        (c.RandomK(fraction=0.2, scaled=False), rows(1)[0]),
    ],
    ids=lambda value: repr(value) if isinstance(value, c.Compressor) else len(value),
)
def test_bounds_are_tight(compressor, x_P):
    """The mean of ||C(x) - x||² / ||x||² reaches them."""
    sent_CP, _ = compressor.apply(x_P.repeat(DRAWS, 1), sender(DRAWS, [x_P.shape]))
    ratio = (sent_CP.double() - x_P).square().sum(1) / x_P.double().square().sum()
    deviation = float(ratio.std()) / DRAWS**0.5
    assert float(ratio.mean()) == pytest.approx(compressor.error([x_P.shape]), abs=5 * deviation + 1e-6)


@pytest.mark.parametrize(("d", "levels"), [(64, 1), (100, 3), (36, 3), (4, 3)])
def test_qsgds_bound_is_at_most_the_papers(d, levels):
    assert exact(levels).error([torch.Size((d,))]) <= min(d / levels**2, math.sqrt(d) / levels)


# ---- extremes --------------------------------------------------------------------------------------------------


def test_natural_keeps_zero_and_powers_of_two():
    powers = 2.0 ** torch.arange(-126, 128)
    x_CP = torch.cat([powers, -powers, torch.zeros(2)]).repeat(20, 1)
    assert torch.equal(c.Natural().apply(x_CP.clone(), sender(20, [x_CP.shape[1:]]))[0], x_CP)


def test_natural_for_denormal_numbers():
    """They become zero or 2^-126, correct on average."""
    small = 3 * 2.0**-128
    sent_CP, _ = c.Natural().apply(torch.full((400, 50), small), sender(400, [torch.Size((50,))]))
    assert set(sent_CP.unique().tolist()) == {0.0, 2.0**-126}
    share = float((sent_CP != 0).double().mean())
    assert share == pytest.approx(0.75, abs=5 * math.sqrt(0.75 * 0.25 / 20_000))


def test_natural_for_numbers_that_are_not_finite():
    x_CP = torch.tensor([[float("inf"), float("-inf"), float("nan"), 3.0e38]]).repeat(50, 1)
    sent_CP, _ = c.Natural().apply(x_CP, sender(50, [torch.Size((4,))]))
    assert torch.equal(sent_CP[:, :2], torch.tensor([[float("inf"), float("-inf")]]).expand(50, 2))
    assert not sent_CP[:, 2].isfinite().any()
    assert set(sent_CP[:, 3].tolist()) == {2.0**127, float("inf")}


@pytest.mark.parametrize("compressor", [c.QSGD(levels=3), c.QSGD(levels=3, norm="max"), c.Ternary()])
@pytest.mark.parametrize("size", [1e-30, 1e-15, 1e15, 1e30])
def test_scale_does_not_matter(compressor, size):
    """The squares of such numbers are not float32 numbers."""
    x_CP = rows(3)
    one_CP = compressor.apply(x_CP.clone(), sender(3))[0]
    other_CP = compressor.apply(x_CP * size, sender(3))[0]
    torch.testing.assert_close(other_CP, one_CP * size, rtol=1e-4, atol=0)


def test_the_largest_number_is_exact():
    x_CP = rows(4)
    at = x_CP.abs().argmax(1, keepdim=True)
    for compressor in (
        c.QSGD(levels=6, bucket=None, norm="max"),
        c.QSGD(levels=1, bucket=1),
        c.Ternary(per_layer=False),
    ):
        sent_CP, _ = compressor.apply(x_CP.clone(), sender(4))
        assert torch.equal(sent_CP.gather(1, at), x_CP.gather(1, at))


def test_randomk_draws_all_positions_equally():
    """Also pairs, as without replacement (z-tests with a joint confidence of 1 - 1e-4)."""
    sent_CP, _ = c.RandomK(fraction=0.2).apply(torch.ones(DRAWS, 20), sender(DRAWS, [torch.Size((20,))]))
    hit_CP = (sent_CP != 0).double()
    assert (hit_CP.sum(1) == 4).all()
    assert (hit_CP.mean(0) - 0.2).abs().max() < 4.6 * math.sqrt(0.2 * 0.8 / DRAWS)
    pairs = (hit_CP.T @ hit_CP / DRAWS)[~torch.eye(20, dtype=torch.bool)]
    together = 4 / 20 * 3 / 19
    assert (pairs - together).abs().max() < 5.2 * math.sqrt(together * (1 - together) / DRAWS)
