"""One count of memory lies behind a run, the doctor, plans and the stacks of sweeps."""

from dataclasses import replace

import numpy as np
import pytest
from torch import nn

import raysim as rs
from raysim._coordinator.preparation import memory_sizes
from raysim._coordinator.preparation.memory_sizes import ByteSizes
from raysim._coordinator.prepare import prepare
from raysim._tools.doctor.experiment_fits_cluster import need
from raysim._tools.planning.machine_specs import ClusterSpec, Machine
from raysim._tools.planning.measure_rounds import calibrate
from raysim._tools.planning.predicting import predict_run
from tests.support.experiments import digits

MODEL = 4 * (64 * 16 + 16 + 16 * 10 + 10)
PADDING = -MODEL % 64  # a measured row fills whole cache lines
DATA = 1797 * (4 * 64 + 8)
CLIENTS = 30
BLOCK = 3
LOCAL = rs.Local(rs.optimizers.SGD(lr=0.1, momentum=0.9), steps=1, batch_size=8)
SIM = digits(local=LOCAL, cohort=None, rounds=1, execution=rs.Execution(form="stacked", block=BLOCK))
GPU = ClusterSpec(Machine("worker", cpus=4, gpus=1, gbits=8.0, memory_gb=16, gpu_memory_gb=16), None, 1)


def measured(sim):
    return calibrate(sim, ray=False, rounds=1, seconds=0)


def estimates(sim):
    """Bytes by a run, the doctor and a plan."""
    run = prepare(sim).peak_memory().counted
    plan = predict_run(sim, measured(sim), GPU).memory.gpu_bytes
    return np.array([run, need(sim).work, plan])


def with_frozen_layer():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 16).requires_grad_(False), nn.Linear(16, 10))


@pytest.mark.slow
def test_all_four_count_the_same_sizes(monkeypatch):
    counted = []

    def record(**fields):
        counted.append(ByteSizes(**fields))
        return counted[-1]

    monkeypatch.setattr(memory_sizes, "ByteSizes", record)
    sim = SIM.replaced(
        local=replace(LOCAL, keep_state=True, accumulate=2),
        rule=rs.rules.Averaging(server=rs.optimizers.SGD(lr=1.0, momentum=0.5)),
        uplink=(rs.compressors.Feedback(rs.compressors.TopK(fraction=0.1)),),
    )
    expected = ByteSizes(
        model=MODEL,
        training_client=3 * MODEL,
        kept_client=MODEL,
        maybe_kept=MODEL,
        server=2 * MODEL,
        server_step=4 * MODEL,
        data=DATA,
    )
    for command in (
        lambda s: prepare(s).peak_memory(),
        need,
        measured,
        lambda s: rs.tuning.sweep(
            s.replaced({"evaluation.validation": 0}), {"local.optimizer.lr": [0.1, 0.2]}, folder=None
        ),
    ):
        counted.clear()
        command(sim)
        assert set(counted) == {expected}
    assert measured(sim).sizes(CLIENTS) == replace(expected, kept_client=2 * (MODEL + PADDING), maybe_kept=0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "rows"), [({"accumulate": 2}, BLOCK), ({"keep_state": True}, CLIENTS - BLOCK)]
)
def test_estimates_grow_by_the_same_rows(change, rows):
    grown = estimates(SIM.replaced(local=replace(LOCAL, **change))) - estimates(SIM)
    assert grown == pytest.approx(rows * MODEL, abs=CLIENTS * PADDING)


def test_frozen_layers_are_no_part_of_a_row():
    found = prepare(SIM.replaced(model=with_frozen_layer)).sizes
    assert found.frozen == 4 * (64 * 16 + 16)
    assert found.model == MODEL - found.frozen


@pytest.mark.slow
def test_data_on_disk_is_not_memory(tmp_path):
    np.save(tmp_path / "x.npy", np.random.default_rng(0).random((300, 500), np.float32))
    x = np.load(tmp_path / "x.npy", mmap_mode="r")
    y = np.arange(300) % 3
    sim = SIM.replaced(data=rs.data.Arrays(x, y, x, y), partition=rs.partitions.IID(clients=CLIENTS))
    assert prepare(sim).sizes.data == need(sim).data == 2 * y.nbytes
    assert measured(sim).sizes(CLIENTS).data < x.nbytes / 50  # labels, and the order of the examples
