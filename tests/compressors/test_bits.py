"""The number of bits in each compressor's messages, counted by hand.

``test_invariants.py`` compares bits with bytes, and ``test_topk.py`` has further cases of top-k.
"""

import pytest
import torch

import raysim as rs
from tests.compressors.senders import P, rows, sender

c = rs.compressors


@pytest.mark.parametrize(
    ("compressor", "bits"),
    [
        (c.QSGD(levels=1), 32 + 2 * P),
        (c.QSGD(levels=3, bucket=10), 10 * 32 + 3 * P),
        (c.QSGD(levels=4, bucket=99), 32 + 4 * P),
        (c.QSGD(levels=127, bucket=98), 2 * 32 + 8 * P),
        (c.Natural(), 9 * P),
        (c.Cast(), 16 * P),
        (c.BlockFloat(), 5 * 32 + 8 * P),
        (c.BlockFloat("e2m1", 8), (8 + 1 + 3 + 1 + 1) * 32 + 4 * P),
        (c.Ternary(per_layer=False), 32 + 8 * 20),
        (c.Ternary(), 5 * 32 + 8 * 20),
        (c.RandomK(fraction=0.25), 25 * 32),
        (c.Sign(), 5 * 32 + P),
        (c.Sign(scale="row"), 32 + P),
        (c.Sign(scale="none"), P),
        (c.StochasticSign(bound=1.0), P),
        (c.StochasticSign(bound=1.0, scaled=True), P),
        (c.StochasticSign(bound="max"), P),
        (c.StochasticSign(bound="max", scaled=True), 32 + P),
        (c.DPSign(epsilon=0.5, delta=1e-3, sensitivity=1.0), P),
        (c.PowerSGD(rank=1), 32 * ((7 + 9) + 7 + (4 + 6) + 4 + 1)),
        (c.PowerSGD(rank=1, min_compression=2.4), 32 * ((7 + 9) + 7 + 24 + 4 + 1)),  # 24 / 10 is not more
        (c.PowerSGD(rank=2, min_compression=1.0), 32 * (2 * (7 + 9) + 7 + 2 * (4 + 6) + 4 + 1)),
        (c.PowerSGD(rank=2, min_compression=2.0), 32 * P),
        (c.PowerSGD(rank=9, min_compression=1.0), 32 * P),
    ],
    ids=repr,
)
def test_bits_by_hand(compressor, bits):
    """Layers have 7 x 9, 7, 4 x 3 x 2, 4 and 1 numbers; a row that is sent in full arrives unchanged."""
    assert P == 99
    x_CP = rows(2)
    sent_CP, taken = compressor.apply(x_CP.clone(), sender(2))
    assert taken == bits
    if bits == 32 * P:
        assert torch.equal(sent_CP, x_CP)
