"""The scaled sign is a contraction."""

import pytest
import torch
from hypothesis import given, settings, strategies as st

import raysim as rs
from tests.compressors.senders import SHAPES, P, rows, sender


def compress(x_CP, scale):
    return rs.compressors.Sign(scale=scale).apply(x_CP.clone(), sender(len(x_CP)))


@settings(max_examples=60, deadline=None)
@given(st.lists(st.integers(-40, 40), min_size=P, max_size=P), st.sampled_from(["layer", "row"]))
def test_contraction(row, scale):
    """||C(x) - x||² = ||x||² - Σ_l ||x_l||_1² / d_l <= error(shapes) ||x||²."""
    x_1P = torch.tensor([row], dtype=torch.float32)
    gone = (compress(x_1P, scale)[0] - x_1P).double().square().sum().item()
    parts = x_1P.double().split([s.numel() for s in SHAPES], 1) if scale == "layer" else [x_1P.double()]
    length = x_1P.double().square().sum().item()
    expected = length - sum(p.abs().sum().item() ** 2 / p.shape[1] for p in parts)
    assert gone == pytest.approx(expected, rel=1e-4, abs=1e-5 * length)
    assert gone <= (rs.compressors.Sign(scale=scale).error(SHAPES) + 1e-5) * length


def test_one_non_zero_number_reaches_the_bound():
    """1 - 1/d, with d the length of the longest layer or of the row; there is no bound without a scale."""
    one_1P = torch.zeros(1, P)
    one_1P[0, 5] = 3.0
    for scale, d in (("layer", 63), ("row", P)):
        assert (compress(one_1P, scale)[0] - one_1P).square().sum() == pytest.approx(
            9 * (1 - 1 / d), rel=1e-5
        )
        assert rs.compressors.Sign(scale=scale).error(SHAPES) == pytest.approx(1 - 1 / d)
    assert rs.compressors.Sign(scale="none").error(SHAPES) is None
    assert not any(rs.compressors.Sign(scale=s).unbiased for s in ("layer", "row", "none"))


def test_zeros():
    """They stay zero with a scale, and become one without."""
    zero_2P = torch.zeros(2, P)
    zero_2P[1] = -0.0
    assert (compress(zero_2P, "layer")[0] == 0).all()
    assert (compress(zero_2P, "row")[0] == 0).all()
    assert (compress(zero_2P, "none")[0] == 1).all()
    some_1P = rows(1)
    some_1P[:, :63] = 0
    q_1P, _ = compress(some_1P, "layer")
    assert (q_1P[:, :63] == 0).all()
    assert (q_1P[:, 63:] != 0).all()
