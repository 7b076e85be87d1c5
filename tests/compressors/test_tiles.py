"""Top-k in tiles, the cosine transform and bins: against their definitions, SciPy, and bits by hand."""

import pytest
import scipy.fft
import torch

import raysim as rs
from raysim.compressors import exact_topk
from tests.compressors.senders import rows, sender
from tests.system.reference.transforms import compressed

c = rs.compressors
SHAPES = [torch.Size(s) for s in ((130, 96), (192,), (67, 10), (8, 3, 3, 3), (1,), ())]
P = sum(shape.numel() for shape in SHAPES)


@pytest.mark.slow
@pytest.mark.parametrize("piece", [1 << 18, 500])
@pytest.mark.parametrize(
    "compressor",
    [
        c.TileTopK(1 / 32, values=c.Bins()),
        c.TileTopK(k=32),
        c.TileTopK(0.3, tile=100),
        c.DCT(c.TileTopK(k=5, tile=16), tile=16),
        c.Feedback(c.Bins(bits=3, span=4.0), decay=0.9),
        c.Feedback(c.TileTopK(0.1, values=c.Bins(bits=1)), decay=0.5),
    ],
    ids=repr,
)
def test_as_their_definitions(compressor, piece, monkeypatch):
    monkeypatch.setitem(exact_topk.PIECE, "cpu", piece)
    kept, memories = {}, [{}, {}]
    for round in range(2):
        x_CP = rows(2, P, round)
        sent_CP, bits = compressor.apply(x_CP.clone(), sender(2, SHAPES, kept, round))
        for x_P, sent_P, memory in zip(x_CP, sent_CP, memories, strict=True):
            right_P, right_bits = compressed(compressor, x_P.double(), SHAPES, memory)
            torch.testing.assert_close(sent_P.double(), right_P, rtol=0, atol=2e-5)
            assert bits == right_bits


def test_the_transform_is_that_of_scipy():
    x = rows(1, 128 * 30)
    got = c.DCT(c.TopK(1)).turn(x.clone(), [torch.Size((128, 30))]).view(2, 64, 30)
    right = scipy.fft.dctn(x.view(2, 64, 30).double().numpy(), norm="ortho", axes=(1, 2))
    torch.testing.assert_close(got.double(), torch.from_numpy(right), rtol=0, atol=1e-5)


def test_bins_by_hand():
    """The mean is 0 and the deviation √(240 / 11), so the edges of the bins are at -10.5, -3.5 and 3.5."""
    x = torch.tensor([[-12.0, -4, -1, 0, 0, 1, 1, 1, 2, 2, 2, 8]])
    sent, bits = c.Bins().apply(x, sender(1, [torch.Size([12])]))
    torch.testing.assert_close(sent, torch.tensor([[-12, -4, *[8 / 9] * 9, 8]]))
    assert bits == 12 * 2 + 4 * 32


def test_ties_go_to_the_first_positions_of_each_tile():
    sent, _ = c.TileTopK(k=1, tile=2).apply(torch.ones(1, 8), sender(1, [torch.Size((2, 4))]))
    assert sent.tolist() == [[1, 0, 1, 0, 0, 0, 0, 0]]


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({}, "neither"),
        ({"k": 1, "fraction": 0.5}, "one of them"),
        ({"k": 1, "values": c.Feedback(c.Bins())}, "around"),
    ],
)
def test_refusals(fields, words):
    with pytest.raises(rs.ConfigError, match=words):
        c.TileTopK(**fields)
