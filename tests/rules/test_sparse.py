"""SparseLoCo and DeMo with their defaults, compressed MuLoCo, and the mean over senders."""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim.parts import OverSenders
from tests.rules.sparse_experiments import ONE, C, O, R, adaptive, wide
from tests.support.experiments import arrays, digits, diverging
from tests.system.reference.comparison import differences
from tests.system.reference.simulator import Simulator


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sim", "bits"),
    [
        (
            wide(R.SparseLoCo(), adaptive(O.AdamW(0.01, eps=1e-3))),
            2 * 128 * (12 + 2) + 10 * (9 + 2) + 2 * 4 * 32,
        ),
        (wide(R.DeMo(), ONE), 2 * 32 * (12 + 32) + 32 * (9 + 32)),
        (
            wide(
                R.DiLoCo(0.8),
                adaptive(O.Muon(0.02, 0.9, matrices="1.*", nesterov=False, eps=1e-3)),
                uplink=[C.Feedback(C.Bins(), decay=0.9)],
                data=arrays(48, 5, 3),
                model=rs.models.MLP(hidden=(6,), activation="tanh"),
            ),
            2 * (6 * 6 + 7 * 3) + 4 * 4 * 32,
        ),
    ],
    ids=["SparseLoCo", "DeMo", "compressed MuLoCo"],
)
def test_as_the_plain_simulator_with_bits_by_hand(sim, bits):
    result = sim.run(None)
    assert not list(differences(result, Simulator(sim).run()))
    assert result.totals["bits_up"] == 3 * sim.rounds * bits


@dataclass(frozen=True)
class Given(rs.rules.Rule):
    """The model becomes the mean over senders of some rows."""

    parts: int = 1

    def round(self, clients, server):
        return server.at(clients.mean(given, self.parts, compressor=OverSenders(C.TopK(0.5))))


def given(cohort, parts):
    rows = torch.tensor([[4.0, 2, 1, 0], [8, 0, 0, 0], [0, -6, 1, 5]])[cohort.ids_C]
    return (rows,) * parts


def test_the_mean_over_senders_by_hand():
    """With weights 1, 1 and 2; zeros and what the compressor leaves out are not sent."""
    x = np.zeros((4, 4), np.float32)
    sim = digits(
        data=rs.data.Arrays(x, x[:, :1], x, x[:, :1]),
        partition=rs.partitions.Explicit([[0], [1], [2, 3]]),
        model=rs.models.Linear(bias=False),
        rule=Given(),
        cohort=None,
        rounds=1,
    )
    torch.testing.assert_close(sim.run(None).x_P, torch.tensor([6, -10 / 3, 0, 5]))
    with pytest.raises(rs.ConfigError, match="must return one row"):
        sim.replaced(rule=Given(parts=2)).run(None)


@pytest.mark.slow
def test_the_record_of_demo_compares_parameters_and_not_coefficients():
    """A single worker's step is the sign of its message, and has nothing to do with the coefficients."""
    sim = wide(R.DeMo(), ONE, partition=rs.partitions.IID(1))
    recorded = sim.replaced(record="clients").run(None)
    assert recorded.cohort().cosine.min() > 0.4
    assert torch.equal(recorded.x_P, sim.run(None).x_P)


@pytest.mark.slow
def test_the_marks_of_senders_cost_no_privacy():
    noise = rs.privacy.GaussianMechanism(noise_multiplier=2.0, clip=rs.privacy.Clip(1.0), at="client")
    sparse, dense = (wide(rule, ONE, uplink=[noise]).run(None) for rule in (R.SparseLoCo(), R.DiLoCo()))
    assert sparse.metrics.epsilon.iloc[-1] == dense.metrics.epsilon.iloc[-1]


@pytest.mark.filterwarnings("ignore:.*running statistics")
def test_running_statistics_with_privacy_are_compressed_in_an_uplink_and_refused_by_these_rules():
    noise = rs.privacy.GaussianMechanism(noise_multiplier=0.1, clip=rs.privacy.Clip(0.1), at="client")
    model = nn.Sequential(nn.Linear(128, 4), nn.BatchNorm1d(4), nn.Linear(4, 5))
    assert wide(R.DiLoCo(), ONE, model=model, uplink=[noise, C.TileTopK(0.1)]).run(None).status == "finished"
    for rule in (R.SparseLoCo(), R.DeMo()):
        with pytest.raises(rs.ConfigError, match="would not average them"):
            wide(rule, ONE, model=model, uplink=[noise]).run(None)


def test_demo_does_not_move_what_has_no_gradient():
    """The tile is sent whole, so its coefficients stand for an exact zero."""
    x = np.random.default_rng(0).standard_normal((48, 7)).astype(np.float32) * [1, 0, 1, 1, 0, 1, 1]
    sim = wide(
        R.DeMo(), ONE, data=rs.data.Arrays(x, x[:, :1], x, x[:, :1]), model=rs.models.Linear(bias=False)
    )
    moved_P = sim.run(None).x_P != next(sim.initial_model().parameters()).flatten()
    assert moved_P.tolist() == [True, False, True, True, False, True, True]


def test_signs_do_not_hide_a_divergence():
    assert diverging(rule=R.DeMo(), local=rs.Local(O.SGD(1e30), steps=1)).run(None).status == "diverged"


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda: wide(R.DeMo(), rs.Local(O.AdamW(0.1), steps=1)), "Use SGD"),
        (lambda: wide(R.DeMo(), rs.Local(O.SGD(0.1, weight_decay=0.1), steps=1)), "DeMo.weight_decay"),
        (lambda: wide(R.DeMo(), rs.Local(O.SGD(0.1), steps=2)), "steps=1"),
        (lambda: R.DeMo(compressor=C.DCT(C.Feedback(C.TopK(0.1)))), "error feedback itself"),
        (lambda: R.SparseLoCo(compressor=C.Feedback(C.TopK(0.1))), "error feedback itself"),
    ],
)
def test_refusals(make, words):
    with pytest.raises(rs.ConfigError, match=words):
        make().run(None)


def test_single_rows_have_no_mean_over_senders():
    class Gathering(rs.rules.Averaging):
        def round(self, clients, server):
            compressor = OverSenders(rs.compressors.TopK(0.5))
            return clients.rows(lambda cohort, x_P: cohort.update(x_P), server.x_P, compressor=compressor)

    with pytest.raises(rs.ConfigError, match="OverSenders is for"):
        digits(rule=Gathering()).run(None)
