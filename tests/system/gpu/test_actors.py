"""Client actors on shares of GPUs, sweeps, and commands that start processes."""

import json
import os
import re

import numpy as np
import pytest
import ray
import torch
from ray import tune

import raysim as rs
from raysim._actors.ray_worker_group import RayWorkerGroup
from raysim._coordinator.prepare import prepare
from raysim._exchange.channel.requests_and_replies import Exchange
from raysim._tools import doctor
from raysim.rules.averaging import local_update
from tests.support import fake_cuda
from tests.support.experiments import digits, same
from tests.support.fake_cuda.state import GPU
from tests.support.plain import X, Y
from tests.system.gpu.both import CPU, CUDA, ROOT, close, python, run
from tests.system.gpu.modules_for_actors import shared_modules
from tests.system.gpu.networks import NETWORKS, experiment, odd

pytestmark = pytest.mark.timeout(900)
QUARTERS = rs.Placement(actors=2, gpus_per_actor=0.25)


class TestOnTwoCoresAndAGpu:
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def cluster(cls):
        options = {
            "log_to_driver": False,
            "include_dashboard": False,
            "runtime_env": {"env_vars": shared_modules()},
        }
        ray.init(address="local", num_cpus=2, num_gpus=1, object_store_memory=200_000_000, **options)
        yield
        ray.shutdown()

    def test_quarters_of_a_gpu_give_the_cpus_numbers_and_resume(self, tmp_path):
        sim = digits(rule=rs.rules.Scaffold())
        _, ready, _ = run(sim.replaced(rounds=2), QUARTERS, tmp_path / "run")
        assert ready.device == "on 2 actors with 0.25 GPU each"
        there = rs.resume(tmp_path / "run", sim.replaced(placement=QUARTERS))
        close(there, run(sim, CPU)[0])
        assert same(there, run(sim, CUDA)[0])  # since the block is given

    @pytest.mark.sample(1, of="forms on a GPU's actors")
    def test_actors_return_their_warnings_and_their_form(self, tmp_path):
        with pytest.warns(UserWarning, match="nearest_exact.*in a loop"):
            _, ready, warned = run(experiment(odd, rs.data.Arrays(X, Y, -X, Y)), QUARTERS, tmp_path / "run")
        assert (ready.form, len(warned)) == ("loop", 1)
        assert json.loads((tmp_path / "run/run.json").read_text())["form"] == "loop"

    @pytest.mark.sample(1, of="forms on a GPU's actors")
    def test_recurrent_layers_stack(self):
        sim = experiment(*NETWORKS["characters"])
        there, ready, _ = run(sim, rs.Placement(actors=1, gpus_per_actor=1))
        assert ready.form == "stacked"
        close(there, run(sim, CPU)[0])

    def test_a_run_without_actors_on_the_cluster(self):
        there, ready, _ = run(digits(), rs.Placement(device="cuda", address="auto"))
        assert "GPU" in ready.device
        close(there, run(digits(), CPU)[0])

    @pytest.mark.sample(1, of="trials on a GPU")
    def test_a_sweep_whose_trials_share_the_gpu(self, tmp_path):
        over = {"local.optimizer.lr": [0.05, 0.2]}
        there = rs.tuning.sweep(digits(placement=CUDA), over, how="tune", gpus=0.5, folder=tmp_path / "sweep")
        here = rs.tuning.sweep(digits(placement=CPU), over, folder=None)
        np.testing.assert_allclose(there.table()["loss"], here.table()["loss"], 1e-4)

    @pytest.mark.sample(1, of="trials on a GPU")
    @pytest.mark.filterwarnings("ignore::ResourceWarning")
    def test_a_users_own_trial_lends_its_gpu_to_the_actors(self, tmp_path):
        def train(config):
            result, ready, _ = run(digits().replaced(config), QUARTERS)
            return {"loss": result.metrics["loss"].iloc[-1], "device": ready.device}

        options = {
            "param_space": {"rounds": 2},
            "run_config": tune.RunConfig(storage_path=str(tmp_path), verbose=0),
        }
        (trial,) = tune.Tuner(tune.with_resources(train, {"cpu": 2, "gpu": 1}), **options).fit()
        assert trial.error is None
        assert "GPU" in trial.metrics["device"]
        assert trial.metrics["loss"] == pytest.approx(
            digits(rounds=2).run(None).metrics["loss"].iloc[-1], 1e-4
        )

    def test_the_doctor_finds_room_and_memory(self):
        address = ray.get_runtime_context().gcs_address
        found = {f.name: f for f in doctor.cluster.examine(address, digits(placement=QUARTERS), None)}
        assert (found["placement"].level, found["memory per actor"].level) == ("ok", "ok"), found
        assert any(torch.cuda.get_device_name() in f.what and f.level == "ok" for f in found.values()), found


def trained(cohort, x_P):
    """Train, and report where."""
    gpu = float(os.environ["CUDA_VISIBLE_DEVICES"])
    cohort.report("gpu", torch.full((len(cohort),), gpu, device=x_P.device))
    return local_update(cohort, x_P)


@pytest.mark.usefixtures("gpu")
def test_all_gpus_train_equal_shares_of_a_round(monkeypatch):
    monkeypatch.setenv(fake_cuda.GPUS, "3")
    local, place = (
        rs.Local(rs.optimizers.SGD(lr=0.1), steps=1, batch_size=1),
        rs.Placement(3, gpus_per_actor=1),
    )
    fields = {"partition": rs.partitions.IID(1000), "model": rs.models.Linear(), "execution": rs.Execution()}
    sim = digits(**fields, local=local, placement=place)
    ray.init(address="local", num_cpus=3, num_gpus=3, include_dashboard=False, log_to_driver=False)
    try:
        ready = prepare(sim)
        fleet = RayWorkerGroup.start(ready.setup, place)
        for size in (3, 100, 1000):
            partials = fleet.exchange(
                Exchange(trained, (ready.initial(),), prepare(sim.replaced(cohort=size)).plan(0))
            )
            clients = np.bincount(
                np.concatenate([p.reports["gpu"] for p in partials]).astype(int), minlength=3
            )
            assert clients.sum() == size
            assert clients.max() - clients.min() <= 1
    finally:
        ray.shutdown()


@pytest.mark.sample(1, of="commands on a GPU's actors")
def test_the_quick_start_on_quarters_of_a_gpu(tmp_path):
    """On a Ray that raysim starts, which finds the GPU through torch."""
    changes = ("placement.gpus_per_actor=0.25", "rounds=10", "--folder", tmp_path / "run")
    said = python("-m", "raysim._tools.cli", "run", "examples/quickstart.yaml", *changes)
    assert re.search(r"on\s+2\s+actors\s+with\s+0.25\s+GPU\s+each", said), said
    here = rs.run(ROOT / "examples/quickstart.yaml", None, overrides=["placement={device: cpu}", "rounds=10"])
    np.testing.assert_allclose(rs.Result.read(tmp_path / "run").metrics["loss"], here.metrics["loss"], 1e-3)


@pytest.mark.sample(1, of="commands on a GPU's actors")
def test_plan_measures_actors_that_share_the_gpu(tmp_path):
    """On a Ray that raysim starts: one that Ray started itself would not be kept to this machine."""
    (tmp_path / "small.yaml").write_text(digits(placement=QUARTERS).to_yaml())
    said = python("-m", "raysim._tools.cli", "plan", tmp_path / "small.yaml", RAY_ENABLE_AUTO_CONNECT="0")
    assert "rounds on client actors" in said
    assert torch.cuda.get_device_name() in said


SMALL = """
import sys
from dataclasses import replace
from raysim._tools.bench import gpu, gpu_cifar
whole, gpu.SECONDS = gpu.workload, 0.01
gpu.workload = lambda name: replace(whole(name), clients=4, cohort=4, per_client=2, batch=2)
narrow = lambda norm: gpu_cifar.ResNet(8, norm, groups=2 if norm == "group" else 32)
gpu_cifar.make_experiment = lambda norm: gpu_cifar.cifar_experiment(narrow(norm), clients=4, batch=2, side=8).replaced(
    {"local.epochs": None, "local.steps": 1}
)
gpu.measure(sys.argv[1])
"""


@pytest.mark.sample(1, of="commands on a GPU's actors")
@pytest.mark.parametrize("part", ["cifar-batch", "cifar-actors", "cifar-sweep", "mlp", "cnn", "actors"])
def test_the_benchmark_measures(part):
    """With few clients, if the GPU is rehearsed."""
    said = python(*(("-c", SMALL) if GPU.count else ("-m", "raysim._tools.bench.gpu", "--alone")), part)
    rows = [json.loads(line) for line in said.splitlines() if line.startswith("{")]
    assert len(rows) > 1
    assert not [row for row in rows if "failed" in row]
