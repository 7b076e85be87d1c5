"""Each layer gets its own compressor, wherever a compressor can be given."""

import pytest
import torch
from torch import nn

import raysim as rs
from tests.compressors.senders import rows, sender
from tests.devices.collective_experiments import experiment

C, R = rs.compressors, rs.rules
SGD = rs.Local(rs.optimizers.SGD(0.1), steps=2, batch_size=5)
FIRST = C.ByLayer("0.*", C.Cast())
MESSAGE = 16 * 30 + 32 * 16
WEIGHTS = [*range(63), *range(70, 94)]
BIASES = [*range(63, 70), *range(94, 98)]


def run(rule=None, **changes):
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(9, 3), nn.Tanh(), nn.Linear(3, 4))
    fields = {"model": model, "local": SGD, "rounds": 1, "devices": {"collectives": False}} | changes
    return experiment(rule or R.Averaging(), **fields).run(None)


def test_three_compressors_by_hand():
    x_CP = rows(2)
    three = C.ByLayer("*.weight", C.TopK(5 / 87), C.ByLayer("*.bias", C.Cast()))
    sent_CP, bits = three.apply(x_CP.clone(), sender(2))
    weights_CK = x_CP[:, WEIGHTS]
    fifth_C1 = weights_CK.abs().topk(5).values[:, -1:]
    assert torch.equal(sent_CP[:, WEIGHTS], weights_CK * (weights_CK.abs() >= fifth_C1))
    assert torch.equal(sent_CP[:, BIASES], x_CP[:, BIASES].bfloat16().float())
    assert torch.equal(sent_CP[:, -1], x_CP[:, -1])
    assert bits == 5 * (32 + 7) + 11 * 16 + 32


def test_feedback_around_equals_feedback_inside():
    a, b = C.TopK(0.2), C.BlockFloat("e3m0")
    around = C.Feedback(C.ByLayer("*.weight", a, b))
    inside = C.ByLayer("*.weight", C.Feedback(a), C.Feedback(b))
    assert torch.equal(run(uplink=around, rounds=3).x_P, run(uplink=inside, rounds=3).x_P)


@pytest.mark.slow
def test_signs_abstain_as_they_do_alone():
    one_step = {"local": rs.Local(rs.optimizers.SGD(0.1), steps=1)}
    model = nn.Sequential(nn.Linear(9, 3), nn.Threshold(1e9, 0.0), nn.Linear(3, 4))  # so most gradients are 0
    signs = C.ByLayer("0.*", C.Sign("none"), C.Sign("none"))
    for way in (lambda c: {"uplink": c}, lambda c: {"rule": R.MajorityVote(c, 0.1)}):
        alone, by_layer = (run(model=model, **one_step, **way(c)) for c in (C.Sign("none"), signs))
        assert torch.equal(alone.x_P, by_layer.x_P)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "column", "bits"),
    [
        ({"uplink": FIRST, "keep": ["0.bias"]}, "bits_up", 4 * (MESSAGE - 16 * 3)),
        ({"downlink": FIRST, "rounds": 2}, "bits_down", 4 * (32 * 46 + MESSAGE)),
        ({"rule": R.StreamingDiLoCo(2, compressor=FIRST)}, "bits_up", 4 * MESSAGE),
        ({"rule": R.ChocoSGD(rs.topologies.Ring(), FIRST, 0.5)}, "bits_up", 8 * MESSAGE),
        ({"rule": R.Hierarchical(2, period=1, uplink=FIRST)}, "top_bits_up", 2 * MESSAGE),
    ],
    ids=["keep", "downlink", "fragments", "gossip", "groups"],
)
def test_names_reach_every_place(changes, column, bits):
    assert run(**changes).metrics[column].iloc[-1] == bits


def test_narrow_clients_have_the_same_names():
    """Two clients have four hidden units and two have two. A unit has 13 weights and a bias."""
    model = rs.models.Widths(rs.models.MLP(hidden=(4,)), (1.0, 0.5))
    biases = C.ByLayer("*.bias", C.Cast())
    row = run(model=model, uplink=biases, downlink=biases, rounds=2).metrics.iloc[-1]
    message = 32 * 13 * (4 + 2) + 16 * (8 + 6)
    assert row.bits_up == 2 * 2 * message
    assert row.bits_down == 2 * (32 * (60 + 32) + message)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"uplink": C.Feedback(C.ByLayer(("0.*", "head.*"), C.Cast()))}, "'head.\\*', which matches none"),
        ({"uplink": FIRST, "keep": ["0.*"]}, "These are 2.weight, 2.bias"),
        ({"uplink": C.ByLayer("0.*", None, FIRST)}, "matches none"),
        ({"rule": R.StreamingDiLoCo(2, compressor=C.ByLayer("1.*", C.Cast()))}, "matches none"),
        ({"rule": R.StreamingDiLoCo(2, compressor=FIRST), "model": nn.Linear(9, 4)}, "whole parameters"),
        ({"uplink": C.TileTopK(0.5, values=FIRST)}, "whole parameters"),
        ({"downlink": C.ByLayer("0.*", C.Feedback(C.Cast()))}, "would add it again"),
        ({"rule": R.SparseLoCo(compressor=C.ByLayer("0.*", C.DCT(C.TopK(0.5))))}, "Put DCT around"),
    ],
)
def test_refusals(changes, words):
    with pytest.raises(rs.ConfigError, match=words):
        run(**changes)


def test_a_compressor_without_layers_is_reported():
    with pytest.warns(UserWarning, match="others has no effect"):
        run(uplink=C.ByLayer("*", C.Cast(), C.TopK(0.1)))
