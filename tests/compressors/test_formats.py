"""Floats of 16, 8 and 4 bits against torch's casts and lists of their values, and their sums on a ring."""

from dataclasses import dataclass

import pytest
import torch
from torch import nn

import raysim as rs
from raysim.compressors.block_float import FORMATS
from tests.compressors.senders import SHAPES, rows, sender
from tests.devices.collective_experiments import experiment
from tests.system.reference.floats import in_blocks

C, R = rs.compressors, rs.rules
EIGHT = {"e4m3": torch.float8_e4m3fn, "e5m2": torch.float8_e5m2}
SGD = rs.Local(rs.optimizers.SGD(0.1), steps=2, batch_size=5)


def sent(compressor, x_P):
    """What arrives of a single layer."""
    return compressor.apply(x_P[None].clone(), sender(1, [x_P.shape]))[0][0]


def around(values):
    """Sorted values, the ties between them, and the neighbours of both."""
    points = torch.cat([values, values[1:] / 2 + values[:-1] / 2])
    return torch.cat([points, points.nextafter(points * 2), points.nextafter(points * 0)])


@pytest.mark.filterwarnings("ignore:A message in float16")
@pytest.mark.parametrize("format", ["bfloat16", "float16"])
def test_sixteen_bits_are_those_of_torch(format):
    """For all finite floats, subnormal ones too, and all ties."""
    dtype = getattr(torch, format)
    values = torch.arange(1 << 15, dtype=torch.int16).view(dtype).float()
    x_P = around(values[values.isfinite()])
    x_P = torch.cat([x_P, -x_P, torch.tensor([65519.0, 65520.0, torch.inf])])
    cast, who = C.Cast(format), sender(1, [x_P.shape])
    assert torch.equal(sent(cast, x_P), x_P.to(dtype).float())
    assert torch.equal(cast.decode(cast.encode(x_P[None], who), who)[0], x_P.to(dtype).float())


@pytest.mark.parametrize(("largest", "words"), [(65520.0, "become infinite"), (6e-5, "become zero")])
def test_float16_warns_of_its_range(largest, words):
    with pytest.warns(UserWarning, match=words):
        sent(C.Cast("float16"), torch.tensor([0.0, -largest]))
    for fine in (0.0, 7e-5, 65519.0, torch.inf):
        sent(C.Cast("float16"), torch.tensor([0.0, fine]))


@pytest.mark.parametrize("format", EIGHT)
def test_every_float_of_eight_bits_is_that_of_torch(format):
    small = FORMATS[format]
    values = torch.arange(128, dtype=torch.uint8).view(EIGHT[format]).float()
    values = values[values.isfinite()]
    assert small.largest == values.max()
    assert torch.equal(small.decode_magnitudes(torch.arange(len(values), dtype=torch.int32)), values)
    x = around(values).clamp(max=small.largest)
    assert torch.equal(small.nearest(x.clone()), x.to(EIGHT[format]).view(torch.uint8).int())


def test_ties_of_four_bits():
    nearest = lambda name, x: FORMATS[name].decode_magnitudes(FORMATS[name].nearest(torch.tensor(x))).tolist()
    assert nearest("e2m1", [0.25, 0.75, 1.25, 1.75, 2.5, 3.5, 5.0]) == [0, 1, 1, 2, 2, 4, 4]
    assert nearest("e3m0", [0.125, 0.375, 0.75, 1.5, 3.0, 6.0, 12.0]) == [0, 0.5, 1, 2, 4, 8, 16]


def by_torch(format, block):
    top = torch.finfo(EIGHT[format]).max
    largest = block.abs().max()
    return (block / largest * top).to(EIGHT[format]).float() / top * largest


@pytest.mark.parametrize("block", [5, None])
@pytest.mark.parametrize("format", FORMATS)
def test_blocks_end_with_their_layer(format, block):
    compressor = C.BlockFloat(format, block)
    x_CP = rows(3) ** 5  # so that some are subnormal in the format
    sent_CP, _ = compressor.apply(x_CP.clone(), sender(3))
    for x_P, sent_P in zip(x_CP, sent_CP, strict=True):
        layers = x_P.split([shape.numel() for shape in SHAPES])
        if format in EIGHT:
            wanted = [by_torch(format, part) for layer in layers for part in layer.split(block or 99)]
            assert torch.equal(sent_P, torch.cat(wanted))
        else:
            wanted = [in_blocks(compressor, layer.double())[0] for layer in layers]
            torch.testing.assert_close(sent_P, torch.cat(wanted).float(), rtol=1e-6, atol=0)


@pytest.mark.parametrize("format", FORMATS)
def test_blocks_hold_any_float_and_hide_no_divergence(format):
    compressor, most = C.BlockFloat(format, 2), torch.finfo().max
    x_P = torch.tensor([most, -most, 0.0, 0.0, 1e-45, 0.0, -1e-40, 1e-40])
    assert torch.equal(sent(compressor, x_P), x_P)
    x_P = torch.tensor([torch.inf, 1.0, torch.nan, 1.0, 1.0])
    assert sent(compressor, x_P).isfinite().tolist() == [False, False, False, False, True]


# ---- on a ring: 36 weights and 4 biases --------------------------------------------------------------------------

FOUR = C.BlockFloat("e2m1", 8)
BITS = [
    (C.Cast(), 16 * 40),
    (C.BlockFloat(), 8 * 40 + 2 * 32),
    (C.Feedback(FOUR), 4 * 40 + (5 + 1) * 32),
    (C.ByLayer("*weight", FOUR, C.Cast("float16")), 4 * 36 + 5 * 32 + 16 * 4),
]


@pytest.mark.slow
@pytest.mark.parametrize("workers", [2, 5])
@pytest.mark.parametrize(("compressor", "bits"), BITS, ids=repr)
def test_ring_times_are_those_of_the_formula(compressor, bits, workers):
    row = experiment(workers=workers, uplink=compressor, local=SGD, rounds=1).run(None).metrics.iloc[-1]
    assert row.sim_seconds == pytest.approx(1 + 2 * (workers - 1) * (0.01 + bits / (workers * 1000)))
    assert row.bits_up == row.bits_down == 2 * (workers - 1) * bits


def test_a_sparse_layer_makes_the_ring_gather():
    mixed = C.ByLayer("*weight", C.TopK(2 / 36), C.Cast())
    row = experiment(uplink=mixed, local=SGD, rounds=1).run(None).metrics.iloc[-1]
    assert row.sim_seconds == pytest.approx(1 + 3 * (0.01 + (2 * (32 + 6) + 16 * 4) / 1000))


def fixed(cohort):
    return rows(4, cohort.P)[cohort.ids_C]


@dataclass(frozen=True)
class Mean(rs.parts.Rule):
    """The model becomes the mean of fixed rows."""

    def round(self, clients, server):
        return server.at(clients.mean(fixed, uniform=True))


def test_a_ring_is_an_all_to_all_and_an_all_gather():
    """Worker i adds the i-th piece of every message in float32, and sends its mean to all in bfloat16."""
    pieces = rows(4, 40).bfloat16().chunk(4, 1)
    wanted_P = torch.cat([(piece.float().sum(0) / 4).bfloat16() for piece in pieces]).float()
    for block in (1, 3):
        sim = experiment(Mean(), uplink=C.Cast(), local=SGD, rounds=1, execution=rs.Execution(block=block))
        assert torch.equal(sim.run(None).x_P, wanted_P)


def means(compressor, **changes):
    """The mean on a ring, and that at a server."""
    fields = {"uplink": compressor, "local": SGD, "rounds": 1, **changes}
    return [experiment(Mean(), devices={"collectives": on}, **fields).run(None).x_P for on in (True, False)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("compressor", "again"),
    [
        (C.Feedback(FOUR), FOUR),
        (C.MomentumCorrection(FOUR), FOUR),
        (C.DCT(C.Feedback(FOUR)), C.DCT(FOUR)),
        (C.ByLayer("*.bias", C.Sign(), FOUR), C.ByLayer("*.bias", None, FOUR)),
        (C.ByLayer("*.bias", C.TopK(0.5), FOUR), None),
        (C.Natural(), None),
    ],
    ids=repr,
)
def test_what_rounds_the_sum_again(compressor, again):
    ring_P, server_P = means(compressor, model=nn.Sequential(nn.Linear(9, 4)))
    who = sender(1, [torch.Size([4, 9]), torch.Size([4])])
    assert torch.equal(ring_P, again.apply(server_P[None], who)[0][0] if again else server_P)


@pytest.mark.slow
def test_running_statistics_keep_32_bits():
    model = nn.Sequential(nn.Linear(9, 4), nn.BatchNorm1d(4))
    plain, ring = (
        experiment(R.Averaging(), model=model, uplink=uplink, local=SGD, rounds=1).run(None)
        for uplink in ((), FOUR)
    )
    torch.testing.assert_close(ring.x_P[-8:], plain.x_P[-8:])
    assert ring.metrics.bits_up.iloc[-1] == 6 * (4 * 48 + (5 + 3) * 32 + 8 * 32)


def test_fragments_are_added_as_whole_updates_are():
    by_layer = C.Feedback(C.ByLayer("*.weight", FOUR, C.Cast()))
    model = nn.Sequential(nn.Linear(9, 4))
    whole = experiment(uplink=by_layer, model=model).run(None)
    streamed = experiment(R.StreamingDiLoCo(1, compressor=by_layer), model=model).run(None)
    torch.testing.assert_close(streamed.x_P, whole.x_P)
    assert streamed.metrics.sim_seconds.equals(whole.metrics.sim_seconds)


@pytest.mark.parametrize("compressor", [C.Natural(), C.Sign(), C.TopK(0.1)], ids=repr)
def test_a_fragment_takes_the_collective_of_a_whole_update(compressor):
    whole = experiment(uplink=C.Feedback(compressor)).run(None)
    streamed = experiment(R.StreamingDiLoCo(1, compressor=C.Feedback(compressor))).run(None)
    costs = ["sim_seconds", "bits_up"]
    assert streamed.metrics[costs].equals(whole.metrics[costs])
