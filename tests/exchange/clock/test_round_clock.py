"""Rounds on a clock: what a barrier, an exchange, a neighbourhood and a deadline take, by hand."""

import numpy as np
import pytest
import torch

import raysim as rs
from tests.exchange.clock.timed_experiments import N, P, experiment, seconds
from tests.support.experiments import digits

d = rs.devices


def table(folder, **columns):
    """A fleet as a file."""
    file = folder / "fleet.csv"
    rows = [",".join(map(str, row)) for row in zip(range(N), *columns.values(), strict=True)]
    file.write_text("\n".join([",".join(["client", *columns]), *rows]))
    return {name: d.Column(str(file), name) for name in columns}


SPEED, UP = [1.0, 0.5, 2.0, 1.0, 0.25, 1.0], [1e4, 2e4, 1e4, 1e3, 1e5, 1e4]


@pytest.mark.parametrize(
    ("uplink", "bits"),
    [((), 32 * P), ((rs.compressors.Feedback(rs.compressors.TopK(fraction=0.1)),), None)],
    ids=["in full", "top-k"],
)
def test_a_round_takes_as_long_as_its_last_client(tmp_path, uplink, bits):
    """Down, steps, up, and a latency each way; with the bits that the ledger counts."""
    devices = rs.Devices(step_seconds=0.5, down=1e5, latency=0.25, **table(tmp_path, speed=SPEED, up=UP))
    result = experiment(devices=devices, uplink=uplink).run(None)
    bits = bits or result.metrics["bits_up"].iloc[-1] / 4 / N
    each = [2 * 0.25 + 32 * P / 1e5 + 3 * 0.5 / v + bits / up for v, up in zip(SPEED, UP, strict=True)]
    np.testing.assert_allclose(result.metrics["sim_seconds"], np.arange(5) * max(each), atol=1e-6)


def test_time_can_be_counted_by_examples(tmp_path):
    """10 examples in batches of 4: three steps see 4, 4 and 2, a fourth begins anew."""
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=4, batch_size=4)
    found = seconds(experiment(devices=rs.Devices(example_seconds=0.1), local=local))
    np.testing.assert_allclose(found, np.arange(5) * 1.4)


def test_exchanges_of_a_round_add_up():
    """MimeLite asks for the gradient of all data too: two more steps, as two batches are an epoch."""
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=3, batch_size=5)
    once = seconds(experiment(devices=rs.Devices(), local=local))
    both = seconds(experiment(devices=rs.Devices(), local=local, rule=rs.rules.MimeLite()))
    assert once.tolist() == [0, 3, 6, 9, 12]
    assert both.tolist() == [0, 5, 10, 15, 20]


def test_devices_change_no_other_number():
    plain, timed = digits(), digits(devices=rs.Devices(speed=d.Pareto(), jitter=d.LogNormal(), up=1e6))
    a, b = plain.run(None), timed.run(None)
    assert torch.equal(a.x_P, b.x_P)
    shared = a.metrics.columns.drop("seconds")
    assert a.metrics[shared].equals(b.metrics[shared])


def test_a_slow_client_holds_up_its_neighbours_first(tmp_path):
    """On a ring: t_i becomes the latest of its own and its neighbours' t_j, each with what j sends."""
    devices = rs.Devices(latency=0.1, **table(tmp_path, speed=SPEED, up=[32 * P * 10] * N))
    sim = experiment(devices=devices, rule=rs.rules.Gossip(topology=rs.topologies.Ring()))
    t = np.full(N, 0.1)  # all hear the first model
    for expected in seconds(sim)[1:]:
        t = t + 3 / np.array(SPEED)
        sent = t + 0.1 + 2 / 10
        t = np.maximum(np.maximum(np.roll(sent, 1), np.roll(sent, -1)), sent)
        assert expected == pytest.approx(t.max(), abs=1e-6)


RING = rs.topologies.Ring()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "rows"),
    [
        (rs.rules.Gossip(RING), 1),
        (rs.rules.Gossip(RING, "combine-then-adapt"), 1),
        (rs.rules.GossipAGA(RING), 1),
        (rs.rules.ExactDiffusion(RING), 1),
        (rs.rules.GradientTracking(RING), 2),
        (rs.rules.StochasticGradientPush(RING), 1 + 1 / P),
        (rs.rules.ChocoSGD(RING, rs.compressors.Sign(scale="none")), 1 / 32),
    ],
    ids=lambda part: type(part).__name__,
)
@pytest.mark.parametrize("slow", [(1,), (1, 5)], ids=["one neighbour", "both"])
def test_rows_of_slow_neighbours_still_have_to_pass_the_link_of_the_receiver(rule, rows, slow):
    devices = rs.Devices(speed=d.Chosen(slow, 1 / 1024, 1.0), down=d.Chosen((0,), 32 * P / 64, 1e15))
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1)
    found = seconds(experiment(devices=devices, rule=rule, local=local, rounds=1))
    assert found[1] == pytest.approx(1024 + 64 * rows * len(slow))


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 4, 6])
def test_the_first_to_arrive_are_counted(tmp_path, count):
    """As if only they had taken part; and clients that are not counted keep what they had."""
    speed = [1.0, 0.5, 2.0, 1.5, 0.25, 3.0]
    devices = rs.Devices(**table(tmp_path, speed=speed))
    momentum = rs.Local(
        optimizer=rs.optimizers.SGD(lr=0.1, momentum=0.9), steps=3, batch_size=5, keep_state=True
    )
    result = experiment(devices=devices, waiting=d.FirstOf(count), local=momentum).run(None)
    order = np.argsort(speed)[::-1]
    took = 3 / speed[order[count - 1]]
    np.testing.assert_allclose(result.metrics["sim_seconds"], np.arange(5) * took)
    assert result.metrics["client_updates"].tolist() == [i * N for i in range(5)]  # some work for nothing
    assert result.metrics["late"].iloc[-1] == N - count


def test_who_is_late_is_not_counted(tmp_path):
    devices = rs.Devices(**table(tmp_path, speed=[1.0, 0.5, 2.0, 1.0, 0.25, 1.0]))
    result = experiment(devices=devices, waiting=d.Deadline(seconds=3.5)).run(None)
    assert result.metrics["late"].tolist()[1:] == [2, 2, 2, 2]
    assert result.metrics["sim_seconds"].tolist() == [0, 3.5, 7, 10.5, 14]
    everybody = experiment(devices=devices, waiting=d.Deadline(seconds=100)).run(None)
    assert everybody.metrics["sim_seconds"].tolist() == [0, 12, 24, 36, 48]


def test_a_deadline_that_nobody_meets_is_a_round_that_is_skipped():
    sim = experiment(devices=rs.Devices(), waiting=d.Deadline(seconds=1.0))
    with pytest.warns(UserWarning, match="A round is skipped"):
        result = sim.run(None)
    assert result.status == "finished"
    assert result.metrics["sim_seconds"].tolist() == [0, 1, 2, 3, 4]
    assert result.metrics["loss"].nunique() == 1
    assert result.metrics["bits_up"].iloc[-1] == 0


def naive_steps(times, mean):
    """Worker by worker on one clock: whoever has not begun another step when the total is reached stops."""
    steps, now, total = [0] * len(times), 0, mean * len(times)
    while sum(now // t for t in times) < total:
        now = min((now // t + 1) * t for t in times)
    for i, t in enumerate(times):
        steps[i] = now // t + (now % t > 0)
    return steps


def test_steps_by_speed():
    from raysim._exchange.clock.steps_by_client_speed import equal_time_steps

    for seed in range(30):
        times = np.random.default_rng(seed).integers(1, 60, 7)
        for mean in (1, 4, 9):
            assert equal_time_steps(times, mean).tolist() == naive_steps(times.tolist(), mean)
    assert equal_time_steps(np.full(5, 123), 4).tolist() == [4] * 5


def test_equal_time_is_faster_and_no_client_waits_longer_than_a_step(tmp_path):
    devices = rs.Devices(**table(tmp_path, speed=[1.0, 0.5, 2.0, 1.0, 0.25, 1.0]))
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=10, batch_size=5)
    equal = experiment(devices=devices, local=local).run(None).metrics
    by_speed = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=10, batch_size=5, work="equal time")
    fast = experiment(devices=devices, local=by_speed).run(None).metrics
    assert equal["sim_seconds"].iloc[1] == 40
    assert (
        fast["sim_seconds"].iloc[1] == 12
    )  # 60 steps at 5.75 a second take 10.43 s; the slowest ends a step of 4 s
    assert fast["idle"].iloc[-1] < 0.15 < equal["idle"].iloc[-1]


@pytest.mark.slow
def test_fednova_undoes_what_unequal_steps_do():
    """Least squares, one optimum per client: with more steps for fast clients Averaging ends elsewhere, FedNova
    nearer.
    """
    far = {}
    for rule in (rs.rules.Averaging(), rs.rules.FedNova()):
        sim = rs.Simulation(
            data=rs.data.Quadratic(clients=2, dimension=3, condition=1.0, heterogeneity=5.0),
            partition=rs.partitions.ByGroup(),
            model=rs.models.Linear(bias=False),
            local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.02), steps=10, work="equal time"),
            rule=rule,
            devices=rs.Devices(speed=d.Chosen(clients=[0], value=10.0)),
            rounds=150,
            evaluate_every=150,
        )
        optimum = torch.from_numpy(sim.data.load().optimum)
        far[type(rule).__name__] = (sim.run(None).x_P - optimum).norm().item()
    assert far["FedNova"] < far["Averaging"] / 5
