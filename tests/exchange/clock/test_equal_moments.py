"""Moments that are the same on paper are the same on the clock, whatever binary numbers make of 0.1 and 1/3."""

from fractions import Fraction

import numpy as np
import pytest

import raysim as rs
from raysim._exchange.clock.steps_by_client_speed import equal_time_steps
from tests.support.personal_models import few

d, r = rs.devices, rs.rules


def table(folder, **columns):
    """Devices from a file with these columns."""
    names, rows = ",".join(["client", *columns]), zip(*columns.values(), strict=True)
    file = folder / "devices.csv"
    file.write_text("\n".join([names, *(f"{i},{','.join(map(repr, row))}" for i, row in enumerate(rows))]))
    return {name: d.Column(str(file), name) for name in columns}


def local(steps=1, **fields):
    return rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=steps, **fields)


def run(rule=None, rounds=3, **changes):
    return few(rule or r.Averaging(), rounds=rounds, **({"local": local()} | changes)).run(None).metrics


@pytest.mark.parametrize(
    ("times", "mean", "steps"),
    [
        ([1, 10], 11, [20, 2]),  # 22 steps are done after 20 s
        ([1 / 3, 1], 2, [3, 1]),
        (
            [1 / 0.3, 1 / 0.1, 1 / 0.6],
            3,
            [3, 1, 6],
        ),  # 10 steps after 10 s: 3, 1 and 6; the ninth ends at 10 s, too
        ([1e-9 / 3, 1e-9], 2, [3, 1]),
        ([1e7 / 3, 1e7], 2e3, [3000, 1000]),
        ([0.1 + 0.2, 0.3], 7, [7, 7]),
    ],
)
def test_steps_in_equal_time(times, mean, steps):
    assert equal_time_steps(np.array(times), int(mean)).tolist() == steps


def test_a_slow_client_begins_no_step_when_all_are_done():
    """Speeds 1 and 0.1, eleven steps in the mean: twenty and two, after 20 s."""
    speed = d.Chosen(clients=(1,), value=0.1)
    for devices in (
        rs.Devices(speed=speed),
        rs.Devices(speed=speed, jitter=d.Tiers(values=(1.0,), shares=(1.0,))),
    ):
        metrics = run(
            partition=rs.partitions.IID(clients=2), local=local(11, work="equal time"), devices=devices
        )
        assert metrics["sim_seconds"].tolist() == [0, 20, 40, 60]


P = 8 * 5 + 8 + 3 * 8 + 3  # numbers in the model


@pytest.mark.slow
@pytest.mark.parametrize("unit", [1e-6, 0.1, 1 / 3, 1e7 / 3])
def test_a_deadline_that_is_met_exactly_is_met(unit):
    """Receiving, training and sending take 2/3, 2/3 and 2/3 units, of which 2 are allowed."""
    bits = 32 * P / (unit / 3)
    devices = rs.Devices(step_seconds=unit / 3 * 2, up=bits, down=bits, latency=unit / 3)
    assert run(devices=devices, waiting=d.Deadline(seconds=2 * unit))["late"].tolist()[1:] == [0, 0, 0]
    with pytest.warns(UserWarning, match="skipped"):
        late = run(devices=devices, waiting=d.Deadline(seconds=1.99 * unit))["late"]
    assert late.tolist()[1:] == [5, 5, 5]


def test_of_those_who_arrive_together_the_lowest_numbers_are_first(tmp_path):
    """0.1 + 0.2 s and 0.3 s: clients 0 to 2 are counted, whose data and weights are not those of 3 and 4."""
    devices = rs.Devices(
        **table(tmp_path, speed=[10.0, 5.0, 10.0, 5.0, 10.0], latency=[0.1, 0.05, 0.1, 0.05, 0.1])
    )
    first = few(r.Averaging(), rounds=3, local=local(), devices=devices, waiting=d.FirstOf(count=3)).run(None)
    flat = rs.Devices(speed=d.Chosen(clients=(3, 4), value=0.5))
    same = few(r.Averaging(), rounds=3, local=local(), devices=flat, waiting=d.FirstOf(count=3)).run(None)
    np.testing.assert_array_equal(first.x_P, same.x_P)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("speed", "rule"),
    [
        (3.0, r.Averaging()),
        (0.3, r.Averaging()),
        (7.0, r.FedBuff(buffer=1)),
        (0.3, r.FedBuff(buffer=1)),
        (3.0, r.FedBuff(buffer=2)),
    ],
    ids=repr,
)
def test_a_session_that_ends_with_a_task_does_not_lose_it(tmp_path, speed, rule):
    """Two clients are there for twenty one tasks, away, and there again."""
    file = tmp_path / "there.csv"
    file.write_text(
        "client,start,end\n" + "".join(f"{i},0,{21 / speed!r}\n{i},{30 / speed!r},900\n" for i in range(2))
    )
    devices = rs.Devices(speed=speed, availability=d.Trace(str(file)))
    each = 1 if isinstance(rule, r.Averaging) else getattr(rule, "buffer", 2) / 2
    rounds = int(21 / each) if each != 1 else 21
    metrics = run(rule, rounds + 1, devices=devices, partition=rs.partitions.IID(clients=2))
    assert metrics.get("lost", metrics.get("late"))[1:].sum() == 0
    assert metrics["sim_seconds"].iloc[-2] == pytest.approx(21 / speed, rel=1e-6)
    assert metrics["sim_seconds"].iloc[-1] == pytest.approx(31 / speed, rel=1e-6)


def staleness(speeds, rounds):
    """How old each arrival is, in fractions: every client begins again at once, from the model that it has changed."""
    queue, found = [(1 / s, i, 0) for i, s in enumerate(speeds)], []
    for version in range(rounds):
        at, client, began = min(queue)
        queue.remove((at, client, began))
        found.append(version - began)
        queue.append((at + 1 / speeds[client], client, version + 1))
    return found


@pytest.mark.slow
@pytest.mark.parametrize("speed", [Fraction(7), Fraction(3, 10)])
def test_tasks_that_end_together_are_ordered_by_client(speed):
    devices = rs.Devices(speed=d.Chosen(clients=(1,), value=float(speed)))
    metrics = run(r.FedBuff(buffer=1), 200, devices=devices, partition=rs.partitions.IID(clients=2))
    assert metrics["staleness"].tolist()[1:] == staleness([Fraction(1), speed], 200)
