"""Top-k selects the right numbers, also for ties, and counts its bits."""

import numpy as np
import pytest
import torch
from hypothesis import given, settings, strategies as st

import raysim as rs
from raysim._exchange.channel.message_bit_packing import bits_of
from raysim.compressors import exact_topk
from tests.compressors.senders import SHAPES, P, largest, rows, sender


def compress(x_CP, fraction, shapes=None, **fields):
    shapes = shapes or [x_CP.shape[1:]]
    compressor = rs.compressors.TopK(fraction=fraction, **fields)
    code = compressor.encode(x_CP, sender(len(x_CP), shapes))
    return compressor.decode(code, sender(len(x_CP), shapes)), bits_of(code)


@settings(max_examples=80, deadline=None)
@given(
    st.integers(1, 40).flatmap(
        lambda n: st.lists(
            st.lists(st.sampled_from([-3.0, -1.0, -0.5, -0.0, 0.0, 0.5, 1.0, 2.0]), min_size=n, max_size=n),
            min_size=1,
            max_size=4,
        )
    ),
    st.floats(0.001, 1),
)
def test_the_k_largest_are_selected_and_ties_go_to_the_first(row, fraction):
    """Therefore ||C(x) - x||² <= (1 - k/P) ||x||²."""
    x_CP = torch.tensor(row)
    C, n = x_CP.shape
    k = max(1, round(fraction * n))
    q_CP, _ = compress(x_CP, fraction)
    for c in range(C):
        np.testing.assert_array_equal(q_CP[c], largest(x_CP[c].numpy(), k))
    assert ((q_CP - x_CP).square().sum(1) <= (1 - k / n) * x_CP.square().sum(1) + 1e-5).all()


@settings(max_examples=80, deadline=None)
@given(
    st.integers(1, 30).flatmap(
        lambda n: st.tuples(
            st.lists(st.lists(st.integers(-3, 3), min_size=n, max_size=n), min_size=1, max_size=6),
            st.integers(1, n),
        )
    )
)
def test_both_selections_agree(case):
    """NumPy's for CPUs, and torch's for other devices."""
    rank, k = case
    rank_CP = torch.tensor(rank)
    expected = [sorted(np.argsort(-np.array(r), kind="stable")[:k].tolist()) for r in rank]
    assert exact_topk.largest(rank_CP, k).tolist() == expected
    assert exact_topk.select_with_torch_topk(rank_CP, k).tolist() == expected


def test_selection_does_not_depend_on_pieces(monkeypatch):
    x_CP = rows(9)
    expected, _ = compress(x_CP, 0.3)
    for size in (1, 2 * P, 4 * P + 1):
        monkeypatch.setitem(exact_topk.PIECE, "cpu", size)
        assert torch.equal(compress(x_CP, 0.3)[0], expected)


def test_long_rows():
    """As long as a real model, with zeros and ties."""
    rng = np.random.Generator(np.random.PCG64(0))
    x = rng.standard_normal((3, 20_000)).astype(np.float32)
    x[1, rng.permutation(20_000)[:19_950]] = 0  # fewer left than are kept
    x[2] = np.round(x[2], 1)
    q_CP, _ = compress(torch.from_numpy(x), 0.01)
    for c in range(3):
        np.testing.assert_array_equal(q_CP[c], largest(x[c], 200))


def test_nan_is_sent_first():
    """The server then notices at once that a client diverged, and no memory keeps it."""
    x_CP = rows(2)
    x_CP[1, 40], x_CP[1, 3] = float("nan"), float("-inf")
    memory_CP = x_CP.clone()
    inner = rs.compressors.TopK(fraction=2 / P)
    q_CP, _ = inner.split(memory_CP, torch.empty(2, P), sender(2))
    assert q_CP[1, 40].isnan()
    assert q_CP[1, 3] == float("-inf")
    assert memory_CP.isfinite().all()


@pytest.mark.parametrize(
    ("n", "fraction", "bits"),
    [
        (1000, 0.01, 10 * (32 + 10)),
        (1024, 0.01, 10 * (32 + 10)),
        (1025, 0.01, 10 * (32 + 11)),
        (1000, 0.0001, 32 + 10),  # one at least
        (1000, 0.9, 32 * 1000),  # in full where that is less
        (1, 1.0, 32),
    ],
)
def test_bits(n, fraction, bits):
    x_CP = rows(3, n)
    q_CP, taken = compress(x_CP, fraction)
    assert taken == bits
    assert rs.compressors.TopK(fraction=fraction).apply(x_CP, sender(3, [torch.Size((n,))]))[1] == bits
    assert (q_CP != 0).sum(1).tolist() == [max(1, round(fraction * n))] * 3


def test_every_layer_has_its_own_k():
    """For layers of 63, 7, 24, 4 and 1 numbers: 6, 1, 2, 1 and 1, the last two in full."""
    q_CP, bits = compress(rows(4), 0.1, SHAPES, per_layer=True)
    counts = [(part != 0).sum(1).tolist() for part in q_CP.split([s.numel() for s in SHAPES], 1)]
    assert counts == [[k] * 4 for k in (6, 1, 2, 1, 1)]
    assert bits == 6 * (32 + 6) + (32 + 3) + 2 * (32 + 5) + (32 + 2) + 32
    assert rs.compressors.TopK(fraction=0.1, per_layer=True).error(SHAPES) == pytest.approx(1 - 2 / 24)
    assert rs.compressors.TopK(fraction=0.1).error(SHAPES) == pytest.approx(1 - 10 / P)


def test_equal_numbers_reach_the_bound():
    x_CP = torch.ones(1, P)
    gone = (compress(x_CP, 0.1)[0] - x_CP).square().sum() / P
    assert gone == pytest.approx(rs.compressors.TopK(fraction=0.1).error(SHAPES))


def test_a_fraction_of_one_keeps_everything_also_in_views():
    wide = rows(4, 32)
    assert torch.equal(compress(wide[:, :20], 1.0)[0], wide[:, :20])
    assert torch.equal(compress(wide[:, :20], 0.3)[0], compress(wide[:, :20].contiguous(), 0.3)[0])
