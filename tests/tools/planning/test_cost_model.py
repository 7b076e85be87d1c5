"""Predictions from a calibration with round numbers, and what a calibration measures."""

from dataclasses import asdict, replace

import pytest

import raysim as rs
from raysim._core.plugin import ConfigError
from raysim._tools.planning import h200_time_model, measure_rounds
from raysim._tools.planning.machine_specs import ClusterSpec, Machine
from raysim._tools.planning.measure_rounds import (
    ActorCallCosts,
    Calibration,
    MeanRoundMeasurement,
    StoredBytes,
    calibrate,
)
from raysim._tools.planning.predicting import predict_run
from tests.support.experiments import digits

WORKER = Machine("worker", cpus=4, gpus=0, gbits=8.0, memory_gb=16)  # 1 GB/s
HEAD = Machine("head", cpus=2, gpus=0, gbits=4.0, memory_gb=8)  # 0.5 GB/s
FACTS = Calibration(
    "", "a processor", "cpu", cores=2, clients=100, cohort=100, parameters=1000, row_floats=1000, steps=1, largest=1.0,
    round=MeanRoundMeasurement(work_s=10.0, coordinator_s=0.5, exchanges=1, sent_bytes=4000,
    sum_bytes=4000, client_bytes=4),
    evaluation_s=1.0, chunks=4, memory=StoredBytes(data_client=100.0, data=1000, row=0, server=4000),
    calls=ActorCallCosts(True, call_s=1e-3, actor_s=2e-3, start_s=5.0, slowdown=(1.0, 1.25), process_bytes=2e8),
)  # fmt: skip
LOCAL = rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=1, batch_size=8)
SIM = digits(local=LOCAL, cohort=None, rounds=10, evaluate_every=5, execution=rs.Execution(block=5))
RING = rs.rules.Gossip(topology=rs.topologies.Ring())


def on(nodes, per_node, sim=SIM, facts=FACTS, head=HEAD, worker=WORKER, **options):
    return predict_run(sim, facts, ClusterSpec(worker, head, nodes), per_node=per_node, **options)


def test_training_is_divided_among_actors_and_cores():
    training_s = lambda *where, **options: on(*where, **options).round.training_s
    assert training_s(4, 1) == pytest.approx(10 / 4)
    assert training_s(1, 4) == pytest.approx(1.25 * 10 / 4)  # side by side each is slower
    assert training_s(1, 8) == pytest.approx(1.25 * 10 / 4)  # eight share four cores
    assert training_s(4, 1, speed=5.0) == pytest.approx(0.5)
    assert training_s(4, 1, clients=300) == pytest.approx(7.5)
    assert training_s(40, 1) == pytest.approx(10 / 20)  # there are 20 blocks
    assert training_s(4, 1, facts=replace(FACTS, largest=50.0)) == pytest.approx(5)


def test_a_whole_run():
    found = on(2, 1)
    assert (found.actors, found.idle, found.blocks, found.cohort) == (2, 0, 20, 100)
    assert found.round.calls_s == pytest.approx(1e-3 + 2 * 2e-3)
    assert found.round.down_bytes == 2 * 4000 + 16 * 100
    assert found.round_s == pytest.approx(found.round.seconds)
    assert found.total_s == pytest.approx(5 + 10 * found.round_s + 3 * found.evaluation_s, rel=1e-3)
    assert found.first == "training on the actors"
    assert not found.full


def test_gpus_share_a_round_equally_as_in_a_run():
    gpu, sim = replace(WORKER, gpus=1, gpu_memory_gb=16), SIM.replaced(execution=rs.Execution())
    found = on(8, 1, sim, worker=gpu)
    assert (found.idle, found.blocks) == (0, 8)
    assert found.round.training_s == pytest.approx(10 / 8)
    assert on(8, 1, sim, worker=gpu, clients=5).idle == 3


@pytest.mark.slow
def test_rows_travel_between_actors_that_have_neighbours():
    mixing = MeanRoundMeasurement(work_s=1.0, exchanges=2, mixings=1, mixed_bytes=4000)
    known = replace(FACTS, round=mixing, memory=replace(FACTS.memory, row=4000))
    halo = lambda rule, clients: on(2, 1, SIM.replaced(rule=rule), known, clients=clients).round.halo_bytes
    assert halo(RING, 100) == halo(RING, 10_000) == 4 * 4000  # two rows at each end of a half
    complete = rs.rules.Gossip(topology=rs.topologies.Complete())
    assert halo(complete, 100) == 100 * 4000
    assert halo(complete, 1000) == 1000 * 4000


@pytest.mark.slow
def test_memory_that_does_not_suffice_is_named():
    assert "memory of a node" in on(1, 1, worker=replace(WORKER, memory_gb=0.5)).full
    assert "memory of the head" in on(1, 1, clients=10**8).full
    gpu = replace(WORKER, gpus=1, gpu_memory_gb=0.5)
    assert "memory of a GPU" in on(1, 1, worker=gpu).full


def quick(sim):
    return calibrate(sim, ray=False, rounds=2, seconds=0)


@pytest.mark.slow
def test_a_calibration_measures_what_travels():
    P = 64 * 16 + 16 + 16 * 10 + 10
    found = quick(digits(probes=(rs.probes.Drift(),)))
    each = found.round
    assert (found.clients, found.cohort, found.parameters) == (30, 8, P)
    assert (each.exchanges, each.sent_bytes, each.sum_bytes, each.client_bytes) == (1, 4 * P, 4 * P, 4)
    assert min(each.work_s, each.coordinator_s, found.evaluation_s) > 0
    mixed = quick(digits(rule=RING, cohort=None))
    assert (mixed.round.mixings, mixed.round.mixed_bytes) == (1, 4 * P)
    assert mixed.memory.row >= 2 * 4 * P
    leader = quick(digits(rule=rs.rules.Leader(groups=3), cohort=None))
    assert leader.round.fetched_bytes == 3 * 4 * P


@pytest.mark.slow
@pytest.mark.parametrize(("rule", "arrivals"), [(rs.rules.FedAsync(), 1), (rs.rules.FedBuff(buffer=3), 3)])
def test_a_round_that_does_not_wait_has_the_work_of_its_arrivals(rule, arrivals):
    """Also if clients of unequal speed are trained ahead of time, many in one round and none in the next."""
    devices = rs.Devices(step_seconds=1.0, speed=rs.devices.LogNormal())
    sim = digits(rule=rule, local=LOCAL, devices=devices, partition=rs.partitions.IID(clients=30))
    found = quick(sim)
    assert found.round.trained == pytest.approx(arrivals)
    assert found.round.examples == pytest.approx(8 * arrivals)
    training_s = lambda cohort: on(1, 1, sim.replaced(cohort=cohort), found).round.training_s
    assert training_s(8) == training_s(24) == pytest.approx(found.round.work_s)


def test_a_buffer_limits_the_actors_that_have_work():
    sim = SIM.replaced(rule=rs.rules.FedBuff(buffer=10))
    found = on(8, 1, sim, replace(FACTS, round=replace(FACTS.round, trained=10)))
    assert (found.blocks, found.idle) == (2, 6)
    assert found.round.training_s == pytest.approx(10 / 2)


TWO = {"partition": rs.partitions.IID(clients=2), "cohort": None}
SGD = rs.optimizers.SGD(0.01)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fields", "said"),
    [
        (
            {"cohort": 20, "local": LOCAL, "partition": rs.partitions.IID(clients=30)},
            "4 of 20 clients a round",
        ),
        (TWO | {"local": rs.Local(SGD, steps=20, batch_size=64)}, "2 of 20 steps, 32 of 64 examples a step"),
        (TWO | {"local": rs.Local(SGD, epochs=2, batch_size=8), "rule": RING}, "2 of 180 steps"),
        (
            TWO | {"local": rs.Local(SGD, steps=2), "rule": rs.rules.FedGA(beta=0.1)},
            "32 of 719 examples a step",
        ),
    ],
)
def test_shortened_rounds_are_multiplied_to_whole_ones(fields, said, monkeypatch):
    sim = digits(**fields)
    whole = quick(sim)
    monkeypatch.setitem(measure_rounds.FLOPS, "cpu", 1e3)
    short = quick(sim)
    assert not whole.shortened
    assert f"{said}, 32 of 360 test examples" == short.shortened
    assert short.round.examples / short.cohort == pytest.approx(whole.round.examples / whole.cohort, rel=0.01)
    assert short.round.gradients == pytest.approx(whole.round.gradients)
    same = ("clients", "steps", "largest", "tests", "flops", "form", "chunks")
    assert [getattr(short, name) for name in same] == [getattr(whole, name) for name in same]
    # Epochs are shortened to steps, for which a client also keeps its place in the epoch, in one cache line.
    place = 64 if sim.local.epochs and "steps" in said else 0
    assert asdict(short.memory) == pytest.approx(asdict(whole.memory) | {"row": whole.memory.row + place})


def test_an_h200_computes_or_waits_for_python():
    each = MeanRoundMeasurement(coordinator_s=0.5, exchanges=1, trained=100, examples=1e4, gradients=10)
    facts = replace(FACTS, round=each, operations=10, flops=10**9, tests=10**4)
    forward_s = 1e13 / (0.3 * 66.9e12)
    assert h200_time_model.modelled_run_seconds(SIM, facts) == pytest.approx(
        10 * (3 * forward_s + 0.5) + 3 * forward_s
    )
    assert h200_time_model.modelled_run_seconds(SIM, facts, 200) == pytest.approx(
        10 * (6 * forward_s + 0.5) + 3 * forward_s
    )
    starting_s = 10 * 20 * 10 * 5 * 20e-6  # gradients, blocks, operations
    assert h200_time_model.modelled_run_seconds(SIM, replace(facts, flops=1)) == pytest.approx(
        10 * (starting_s + 0.5) + 3 * 4 * 10 * 20e-6
    )
    assert h200_time_model.modelled_run_seconds(SIM, FACTS) is None  # of an earlier release


def test_a_calibration_belongs_to_an_experiment(tmp_path):
    sim, file = digits(), tmp_path / "facts.json"
    found = quick(sim)
    found.save(file)
    same = {"rounds": 9, "cohort": 4, "placement": rs.Placement(actors=2), "name": "x"}
    assert Calibration.read(file, sim.replaced(**same)) == found
    others = {"cohort": None, "model": rs.models.MLP(hidden=(8,)), "placement": rs.Placement(threads=2)}
    for field, value in others.items():
        with pytest.raises(ConfigError, match=field):
            Calibration.read(file, sim.replaced(**{field: value}))


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
def test_calls_and_memory_of_real_actors_are_measured():
    calls = calibrate(digits(cohort=None), actors=1, seconds=0).calls
    assert calls.measured
    assert len(calls.slowdown) == 1
    assert min(calls.call_s, calls.start_s) > 0
    assert 5e7 < calls.process_bytes < 2e9


MODEL = 40e6
LARGE = replace(
    FACTS,
    parameters=int(MODEL / 4),
    round=MeanRoundMeasurement(work_s=8.0, exchanges=1, sent_bytes=MODEL, sum_bytes=MODEL),
)
ALONE = SIM.replaced(execution=rs.Execution(block=1))


def test_the_head_sends_and_receives_a_large_model_once():
    for nodes in (2, 4, 50):
        found = on(nodes, 1, ALONE, LARGE).round
        assert (found.down_bytes, found.up_bytes) == pytest.approx((MODEL, MODEL), rel=1e-3)
        assert found.head_network_s == pytest.approx(2 * MODEL / 0.5e9, rel=1e-3)


def test_nodes_that_do_not_pay_are_named():
    found = on(2, 1, ALONE, LARGE)
    seconds = lambda nodes: on(nodes, 1, ALONE, LARGE).round_s
    enough = found.enough_nodes
    assert seconds(enough // 2) / seconds(enough) > 1.25 > seconds(enough) / seconds(2 * enough)
    assert any(f"More than {enough} nodes do not pay" in note for note in found.notes)
    assert on(1, 1, head=None).enough_nodes is None


@pytest.mark.slow
def test_what_travels_once_or_only_for_an_evaluation_is_measured():
    size = 4 * (64 * 16 + 16 + 16 * 10 + 10)
    aligned = quick(digits(rule=rs.rules.FedGA(beta=0.1))).round
    assert (aligned.sent_bytes, aligned.repeated_bytes) == (3 * size, size)
    ring = quick(digits(rule=RING, cohort=None)).round
    assert (ring.sum_bytes, ring.held_bytes) == (0, size)


def test_rows_between_the_actors_of_a_node_need_no_network():
    kept = replace(LARGE, memory=replace(FACTS.memory, row=MODEL))
    sampled = ALONE.replaced(cohort=0.5)
    assert on(1, 4, sampled, kept).round.node_up_bytes == on(1, 4, sampled, LARGE).round.node_up_bytes
    more = on(2, 4, sampled, kept).round.node_up_bytes - on(2, 4, sampled, LARGE).round.node_up_bytes
    assert more == pytest.approx(
        50 * MODEL / 2 / 2
    )  # half of the rows change their node, half of those each way


def test_a_median_of_large_models_does_not_gather_them():
    rows = replace(LARGE, round=replace(LARGE.round, sum_bytes=0, client_bytes=MODEL))
    by = lambda aggregator: on(8, 1, ALONE.replaced(rule=rs.rules.Robust(aggregator)), rows, clients=200)
    assert not by(rs.aggregators.Median()).full
    assert by(rs.aggregators.Median()).round.up_bytes == pytest.approx(MODEL)
    assert "memory for rows in one place" in by(rs.aggregators.Krum(1)).full
