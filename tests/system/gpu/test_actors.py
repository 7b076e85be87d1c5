"""Client actors and sweeps on a Ray with two GPUs. As in Ray 2.55, actors that reserve no GPU see none."""

import json
import os

import numpy as np
import pytest
import ray
import torch

import raysim as rs
from raysim._tools import doctor
from tests.support import convolutional, fake_cuda
from tests.support.experiments import as_swept, digits, same
from tests.support.plain import X, Y
from tests.system.gpu import scripts
from tests.system.gpu.both import CPU, CUDA, ROOT, close, run
from tests.system.gpu.networks import experiment, odd

pytestmark = pytest.mark.slow
QUARTERS = rs.Placement(actors=2, gpus_per_actor=0.25)


@pytest.fixture(scope="module", autouse=True)
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO", "1")
        patch.setenv("PYTHONPATH", os.pathsep.join([os.environ["PYTHONPATH"], str(ROOT)]))
        gpus = 1
        if fake_cuda.GPUS in os.environ:
            gpus = 2
            patch.setenv(fake_cuda.GPUS, "2")
        quiet = {"log_to_driver": False, "include_dashboard": False}
        ray.init(address="local", num_cpus=2, num_gpus=gpus, object_store_memory=200_000_000, **quiet)
        yield
        ray.shutdown()


def test_quarters_of_a_gpu_give_the_cpus_numbers_and_resume(tmp_path):
    sim = digits(rule=rs.rules.Scaffold())
    _, ready, _ = run(sim.replaced(rounds=2), QUARTERS, tmp_path / "run")
    assert ready.device == "on 2 actors with 0.25 GPU each"
    there = rs.resume(tmp_path / "run", sim.replaced(placement=QUARTERS))
    close(there, run(sim, CPU)[0])
    assert same(there, run(sim, CUDA)[0])  # since the block is given


def test_actors_return_their_warnings_and_their_form(tmp_path):
    with pytest.warns(UserWarning, match="nearest_exact.*in a loop"):
        _, ready, warned = run(experiment(odd, rs.data.Arrays(X, Y, -X, Y)), QUARTERS, tmp_path / "run")
    assert (ready.form, len(warned)) == ("loop", 1)
    assert json.loads((tmp_path / "run/run.json").read_text())["form"] == "loop"


def test_the_first_actor_times_the_backends_for_all():
    strict = rs.Execution(precision="float32")
    sim = convolutional.experiment("batch norm", "a few sizes", placement=QUARTERS, execution=strict)
    events = []
    result = sim.replaced(rounds=200, stop=[rs.Stop(client_updates=10)]).run(None, on_event=events.append)
    convolutional.assert_trains_as_pytorch(result, convolutional.plain_fedavg(sim))
    assert [event.remembered for event in events if isinstance(event, rs.events.Timed)] == [False]


def test_the_tutorial_layout_under_a_server_that_distils():
    changes = {
        "rule": rs.rules.FedDF(steps=2, batch_size=4, eps=1e-3),
        "public": 0.25,
        "loss": rs.losses.CrossEntropy(),
        **scripts.ARRAYS,
    }
    model = scripts.network()
    here = run(scripts.script(model=model, **changes), CPU)[0]
    close(
        run(scripts.script(scripts.on_global, model=model.to(scripts.DEVICE), **changes), QUARTERS)[0], here
    )


def test_an_actor_without_a_gpu_names_the_cure():
    sim = scripts.script(scripts.on_global, model=lambda: scripts.network().to(scripts.DEVICE))
    with pytest.raises(rs.ClientError, match=r"this process has none.*gpus_per_actor=1"):
        run(sim, rs.Placement(actors=1))


def test_the_doctor_finds_room_and_memory():
    address = ray.get_runtime_context().gcs_address
    found = {f.name: f for f in doctor.cluster.examine(address, digits(placement=QUARTERS), None)}
    assert (found["placement"].level, found["memory per actor"].level) == ("ok", "ok"), found
    assert any(torch.cuda.get_device_name() in f.what and f.level == "ok" for f in found.values()), found


@pytest.mark.usefixtures("gpu")
def test_a_sweep_uses_all_gpus(tmp_path):
    (folder := tmp_path / "gpus").mkdir()
    sim = rs.Simulation(
        data=rs.data.Digits(),
        partition=rs.partitions.IID(8),
        model=rs.models.Linear(),
        local=rs.Local(rs.optimizers.SGD(lr=0.1), steps=4, batch_size=128),
        rounds=2,
    ).replaced({"model": {"name": "tests.system.gpu.counted_network:network", "folder": str(folder)}})
    lines = []
    found = rs.tuning.sweep(
        sim, {"local.optimizer.lr": [0.02, 0.05, 0.1, 0.2]}, folder=None, tell=lines.append
    )
    assert lines[0] == "The runs train on 2 GPUs, in processes with 1 GPU each."
    assert {file.name for file in folder.iterdir()} == {"0", "1"}
    assert any("2 runs were vectorised" in line for line in lines)
    for each in (found.runs[0], found.runs[3]):
        alone = as_swept(sim).replaced(each.values, placement=CPU).run(None).metrics
        np.testing.assert_allclose([row["loss"] for row in each.rows], alone["loss"], 1e-4)
