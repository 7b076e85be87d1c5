"""Collectives, overlap, operations per second and further bandwidths, against times worked out by hand."""

import numpy as np
import pytest
import torch
from torch import nn

import raysim as rs
from raysim._exchange.clock.devices import bandwidth_column_name, parse_bandwidth_column
from tests.devices.collective_experiments import ADAM, C, D, R, S, experiment
from tests.support.experiments import same

ALL_REDUCE = 2 * 3 * (0.01 + S / 4 / 1000)


def last(*given, **changes):
    return experiment(*given, **changes).run(None).metrics.iloc[-1]


def test_dense_rows_take_an_all_reduce():
    row = last()
    assert row.sim_seconds == pytest.approx(2 * (3 + ALL_REDUCE))
    assert row.bits_up == row.bits_down == 2 * 2 * 3 * S
    assert row.computing == pytest.approx(3 / (3 + ALL_REDUCE))


def test_the_training_is_that_with_a_server():
    ring, server = (experiment(devices={"collectives": on}).run(None) for on in (True, False))
    assert torch.equal(ring.x_P, server.x_P)


def test_compressed_rows_take_an_all_gather():
    row = last(uplink=C.TopK(0.1))
    bits = row.message_bits
    assert bits < S / 4
    assert row.sim_seconds == pytest.approx(2 * (3 + 3 * (0.01 + bits / 1000)))
    assert row.bits_up == row.bits_down == 2 * 4 * 3 * bits


def test_clipped_rows_are_still_dense():
    assert last(uplink=rs.privacy.Clip(0.01)).sim_seconds == pytest.approx(2 * (3 + ALL_REDUCE))


def test_a_median_needs_all_rows():
    assert last(R.Robust(rs.aggregators.Median())).sim_seconds == pytest.approx(
        2 * (3 + 3 * (0.01 + S / 1000))
    )


def test_the_slowest_client_and_the_slowest_link_set_the_pace():
    """Client 3 sends to client 0 with a latency of 0.2, and client 0 receives 100 bits a second."""
    slow = {"speed": D.Chosen((1,), 0.5, 1.0), "down": D.Chosen((0,), 100.0, 1000.0)}
    row = last(devices=slow | {"latency": D.Chosen((3,), 0.2, 0.01)})
    round = 6 + 2 * 3 * (0.2 + S / 4 / 100)
    assert row.sim_seconds == pytest.approx(2 * round)
    assert row.computing == pytest.approx((3 + 6 + 3 + 3) / 4 / round)


def test_a_single_client_sends_nothing():
    row = last(workers=1)
    assert (row.sim_seconds, row.bits_up, row.bits_down, row.computing) == (6, 0, 0, 1)


@pytest.mark.parametrize(("rate", "exposed"), [(1000.0, ALL_REDUCE - 0.3), (1e6, 0)])
def test_overlap_hides_part_of_the_last_step(rate, exposed):
    row = last(devices={"overlap": 0.6, "up": rate, "down": rate})
    assert row.sim_seconds == pytest.approx(2 * (3 + exposed))
    assert row.idle == pytest.approx(0, abs=1e-9)


@pytest.mark.parametrize("delay", [0, 1, 2])
def test_fragments_travel_during_the_delay(delay):
    """Half of the model takes 1.02 s; a step hides 0.5 s."""
    row = last(R.StreamingDiLoCo(2, delay))
    exposed = 2 * (6 * (0.01 + S / 2 / 4 / 1000) - 0.5 * delay)
    assert row.sim_seconds == pytest.approx(2 * (3 + exposed))
    assert row.bits_up == 2 * 2 * 3 * S
    assert row.idle == pytest.approx(0, abs=1e-9)


def test_a_long_delay_hides_all_of_it():
    row = last(R.StreamingDiLoCo(2, 2), devices={"up": 2000.0, "down": 2000.0})
    assert (row.sim_seconds, row.computing) == (6, 1)


@pytest.mark.parametrize("delay", [0, 1, 2])
def test_with_a_server_the_answer_travels_during_the_delay_too(delay):
    row = last(R.StreamingDiLoCo(2, delay), devices={"collectives": False})
    exposed = 2 * (2 * (0.01 + S / 2 / 1000) - 0.5 * delay)
    assert row.sim_seconds == pytest.approx(0.01 + S / 1000 + 2 * (3 + exposed))
    assert row.idle == pytest.approx(0, abs=1e-9)


def test_moments_join_the_all_reduce_when_they_are_due():
    row = last(R.DESLOC(first=1, second=2))
    assert row.sim_seconds == pytest.approx(6 + sum(6 * (0.01 + rows * S / 4 / 1000) for rows in (2, 3)))


def test_pairs_exchange_two_rows_directly():
    assert last(R.NoLoCo()).sim_seconds == pytest.approx(2 * (3 + 0.01 + 2 * S / 1000))


# ---- operations per second -----------------------------------------------------------------------------------


class Attends(nn.Module):
    """Three tokens of width 3."""

    def __init__(self, layer):
        super().__init__()
        self.layer, self.head = layer, nn.Linear(9, 4)

    def forward(self, x):
        x = x.view(-1, 3, 3)
        if self.layer:
            return self.head(self.layer(x).flatten(1))
        x = x.unsqueeze(1)
        return self.head(nn.functional.scaled_dot_product_attention(x, x, x, is_causal=True).flatten(1))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "products"),
    [
        (rs.models.MLP(hidden=(7,)), 9 * 7 + 7 * 4),
        (lambda: Attends(None), 2 * 27 + 36),
        (lambda: Attends(nn.TransformerEncoderLayer(3, 1, 5, 0.0, batch_first=True)), 6 * 27 + 2 * 45 + 36),
    ],
    ids=["perceptron", "attention", "encoder"],
)
def test_a_step_takes_six_operations_for_each_product(model, products):
    sim = experiment(model=model).replaced(devices=rs.Devices(flops=1000, speed=2))
    assert sim.run(None).metrics.sim_seconds.iloc[-1] == pytest.approx(2 * 6 * 5 * 6 * products / 2000)


# ---- further bandwidths --------------------------------------------------------------------------------------

RULES = [
    R.DiLoCo(),
    R.StreamingDiLoCo(2, 1),
    R.NoLoCo(),
    R.DESLOC(2, 3),
    R.Leader(),
    R.Gossip(rs.topologies.Ring(), period=2),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "collectives"),
    [*((rule, True) for rule in RULES), *((rule, False) for rule in RULES[:3])],
    ids=lambda value: str(value) if isinstance(value, bool) else type(value).__name__,
)
def test_each_bandwidth_has_the_time_of_a_run_at_it(rule, collectives, tmp_path):
    devices = {"collectives": collectives, "speed": D.LogNormal(), "jitter": D.LogNormal(sigma=0.3)}
    local = rs.Local(rs.optimizers.SGD(0.1), steps=4) if isinstance(rule, R.Leader) else ADAM
    sim = experiment(rule, devices=devices | {"bandwidths": [300, 2.5e6]}, rounds=3, local=local)
    sim.replaced(rounds=2).run(tmp_path / "run")
    result = rs.resume(tmp_path / "run", sim)
    assert same(result, sim.run(None))
    for column, rate in {"sim_seconds_at_300bit": 300, "sim_seconds_at_2.5Mbit": 2.5e6}.items():
        alone = experiment(rule, devices=devices | {"up": rate, "down": rate}, rounds=3, local=local).run(
            None
        )
        np.testing.assert_array_equal(result.metrics[column], alone.metrics.sim_seconds)


@pytest.mark.parametrize("rate", [0.5, 999, 1e3, 56e3, 1.25e8, 1e11, 4e15])
def test_columns_name_their_bandwidth(rate):
    assert parse_bandwidth_column(bandwidth_column_name(rate)) == pytest.approx(rate)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"cohort": 3}, "cohort is 3 of 4"),
        ({"rule": R.FedBuff(buffer=2)}, "FedBuff is asynchronous"),
        ({"waiting": D.FirstOf(2)}, "waiting"),
        ({"downlink": C.TopK(0.5)}, "no server"),
        ({"uplink": rs.privacy.GaussianMechanism(1.0, rs.privacy.Clip(1.0))}, "no server"),
        ({"devices": {"dropout": 0.1}, "rule": R.Scaffold()}, "fail or leave"),
        ({"devices": {"server_up": 1e6}}, "no server"),
        ({"devices": {"collectives": False, "overlap": 0.5}}, "is for collectives"),
        ({"devices": {"collectives": False, "dropout": 0.1, "bandwidths": [1e6]}}, "same clients"),
        ({"devices": {"bandwidths": [1e6, 1e6]}}, "twice"),
        ({"devices": {"flops": 1e12}}, "either flops or step_seconds"),
    ],
)
def test_refusals(changes, words):
    local = rs.Local(rs.optimizers.SGD(0.1), steps=2)
    with pytest.raises(rs.ConfigError, match=words):
        experiment(local=local, **changes).run(None)
