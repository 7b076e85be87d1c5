"""Sweeps, studies and searches of regimes choose their GPUs once, from all of their work."""

import dataclasses
import threading

import numpy as np
import pytest
import ray
import torch
from raysim.tuning.regimes.regimes_config import read
from raysim.tuning.storage.sweep_folder import Folder

import raysim as rs
from raysim._actors.cluster import start_local_ray
from raysim._clients.hardware import gpu_memory, memory_estimate
from raysim._core.user_code import import_paths
from raysim._jobs import hardware_choice as job_hardware, runner
from raysim._jobs.hardware_choice import JobWorkload, choose_hardware
from raysim._jobs.hardware_description import Hardware
from tests.support import fake_cuda
from tests.support.experiments import as_swept
from tests.support.fake_cuda.state import GPU
from tests.system.gpu.both import CPU, CUDA, run
from tests.system.gpu.counted_network import network
from tests.system.gpu.modules_for_actors import shared_modules

pytestmark = [pytest.mark.timeout(900), pytest.mark.usefixtures("gpu", "blank_figures", "set_cores")]
LR = "local.optimizer.lr"
RATES = [0.02, 0.05, 0.1, 0.2]


def modest(model=None, **changes):
    """Alone it has a third of the work that a GPU needs."""
    local = rs.Local(rs.optimizers.SGD(lr=0.1), steps=1, batch_size=128)
    fields = {"data": rs.data.Digits(), "partition": rs.partitions.IID(8), "local": local, "rounds": 2}
    return rs.Simulation(**(fields | changes), model=model or rs.models.MLP(hidden=(256, 256)))


def heavy(**changes):
    """Alone it is faster on a GPU than on a few cores."""
    return modest(**changes).replaced({"local.steps": 4})


@pytest.fixture
def set_cores(monkeypatch):
    """The choice depends on the machine, which has four cores until this function is called."""

    def set_cores(number):
        monkeypatch.setattr(job_hardware, "cores", lambda: number)
        monkeypatch.setattr(job_hardware, "usable_cores", lambda: number)

    monkeypatch.setattr(memory_estimate, "physical", lambda: 1e12)
    set_cores(4)
    return set_cores


@pytest.fixture
def choose(monkeypatch):
    """Chooses the hardware for equal stacks, which are tried in this process instead of a worker."""

    def choose(experiment, stacks=24, stacked=1, **fields):
        job = JobWorkload(experiment.placement, [[experiment] * stacked] * stacks, stacks * stacked, **fields)
        return choose_hardware(job)

    monkeypatch.setattr(job_hardware, "PoolRunner", lambda *_: runner.Runner())
    return choose


def swept(experiment, rates=RATES, folder=None, **options):
    lines = []
    found = rs.tuning.sweep(experiment, {LR: rates}, folder=folder, tell=lines.append, **options)
    assert not found.failed, found.failed[0].error
    return found, lines


def devices(found):
    return {each.device for each in found.runs}


def require_cpu_numbers(found, experiment):
    for each in found.runs:
        alone = as_swept(experiment).replaced(each.values, placement=CPU).run(None).metrics
        np.testing.assert_allclose([row["loss"] for row in each.rows], alone["loss"][: len(each.rows)], 1e-4)


def test_a_sweep_is_worth_the_gpu_although_its_trials_are_not(gpu):
    assert "CPU" in run(modest(), rs.Placement())[1].device
    counts = gpu.count_again()
    found, lines = swept(modest())
    assert lines[0] == "The runs train on the GPU (Rehearsal GPU), in this process."
    assert devices(found) == {"cuda"}
    assert counts.launches > 50
    require_cpu_numbers(found, modest())


@pytest.mark.parametrize(
    ("experiment", "options", "said"),
    [
        (modest(rs.models.Linear()), {}, "too little work"),
        (modest(), {"chunk": 1}, "too little work"),
        (modest(), {"gpus": 0}, "sweep.gpus is 0"),
        (modest(placement=CPU), {}, "were vectorised"),
    ],
)
def test_sweeps_that_stay_on_the_cpu(gpu, experiment, options, said):
    counts = gpu.count_again()
    found, lines = swept(experiment, **options)
    assert said in lines[0]
    assert (devices(found), counts.launches) == ({"cpu"}, 0)


def test_a_sweep_says_once_why_it_leaves_the_gpu(gpu):
    gpu.others = gpu.memory - (1 << 30)
    found, lines = swept(heavy(), chunk=1)
    assert [line for line in lines if "GPU" in line] == lines[:1]
    assert "are free. Set placement.device=cuda" in lines[0]
    assert devices(found) == {"cpu"}


def test_a_sweep_that_grows_stays_on_its_device(tmp_path):
    swept(modest(), folder=tmp_path / "a")
    assert devices(swept(modest(), [RATES[0], 0.3], tmp_path / "a", resume=True)[0]) == {"cuda"}
    swept(modest(), RATES[:1], tmp_path / "b")
    found, lines = swept(modest(), RATES, tmp_path / "b", resume=True)
    assert devices(found) == {"cpu"}
    assert "earlier runs trained on CPUs" in lines[0]


def test_in_a_sweep_of_an_earlier_release_each_run_still_chooses(gpu, tmp_path, monkeypatch):
    """Its folder says gpus: 0, which did not mean CPUs."""
    large = modest(rs.models.MLP(hidden=(512, 512)), rounds=1)
    with monkeypatch.context() as patch:
        append = Folder.append
        patch.setattr(Folder, "append", lambda self, each: append(self, dataclasses.replace(each, device="")))
        swept(large, RATES[:1], tmp_path / "s", gpus=0)
    counts = gpu.count_again()
    rs.tuning.Sweep.read(tmp_path / "s", ["sweep.seeds=2"]).run(resume=True)
    assert counts.launches > 50


class TestOnTwoGpusAndOneCore:
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def cluster(cls):
        if not GPU.count:
            pytest.skip("needs the rehearsal")
        options = {"log_to_driver": False, "include_dashboard": False, "object_store_memory": 200_000_000}
        variables = shared_modules() | {fake_cuda.GPUS: "2"}
        ray.init(address="local", num_cpus=1, num_gpus=2, runtime_env={"env_vars": variables}, **options)
        yield
        ray.shutdown()

    @pytest.fixture
    def counted(self, tmp_path):
        """An experiment, and the GPUs that have worked for it."""
        (folder := tmp_path / "gpus").mkdir()
        model = {"name": "tests.system.gpu.counted_network:network", "folder": str(folder)}
        return heavy().replaced({"model": model}), lambda: {file.name for file in folder.iterdir()}

    @pytest.mark.sample(1, of="jobs on several GPUs")
    @pytest.mark.parametrize(
        "options", [{}, {"scheduler": "asha"}, {"gpus": 1}], ids=["grid", "asha", "whole"]
    )
    def test_a_sweep_uses_all(self, counted, options):
        experiment, worked = counted
        found, lines = swept(experiment, **options)
        assert lines[0] == "The runs train on 2 GPUs, in processes with 1 GPU each."
        assert worked() == {"0", "1"}
        assert any("2 runs were vectorised" in line for line in lines) == ("scheduler" not in options)
        require_cpu_numbers(found, experiment)

    @pytest.mark.sample(1, of="jobs on several GPUs")
    def test_a_study_uses_all(self, counted, tmp_path):
        (experiment, worked), lines = counted, []
        variants = {"slow": experiment, "fast": experiment.replaced({LR: 0.3})}
        study = rs.Study("two", variants, seeds=2).run(tmp_path / "two", tell=lines.append)
        assert lines[0].startswith("The runs train on 2 GPUs")
        assert worked() == {"0", "1"}
        for label, variant in variants.items():
            for seed, table in enumerate(study.runs[label]):
                alone = variant.replaced(seed=seed, placement=CPU).run(None).metrics
                np.testing.assert_allclose(table["loss"], alone["loss"], 1e-4)
        again = rs.Study("two", variants, seeds=2).run(tmp_path / "two", tell=lines.append)
        assert again.table()["loss"].equals(study.table()["loss"])
        assert len(lines) == 1 + 4 + 4

    @pytest.mark.sample(1, of="jobs on several GPUs")
    def test_regimes_use_all(self, counted):
        (experiment, worked), lines = counted, []
        block = {"values": [120, 128], "target": 2.25, "seeds": 2, "max_rounds": 4, "noise": False}
        probe = lambda each: rs.tuning.Regimes(
            read(block | {"steps": {"log_grid": [0.5, 2, 3]}}), {"it": each}
        )
        there = probe(experiment.replaced({LR: 0.5})).run(lines.append).table()
        assert lines[0].startswith("The runs train on 2 GPUs")
        assert worked() == {"0", "1"}
        here = probe(experiment.replaced({LR: 0.5}, placement=CPU)).run().table()
        assert here["rounds"].notna().all()
        np.testing.assert_allclose(there[["lr", "rounds"]], here[["lr", "rounds"]], 1e-2)

    def test_an_experiment_that_cannot_be_pickled_stays_in_this_process(self):
        lock = threading.Lock()

        def locked():
            with lock:
                return network()

        found, lines = swept(modest(locked))
        assert lines[0].startswith("The runs cannot train in other processes")
        assert devices(found) == {"cuda"}


@pytest.mark.parametrize(
    ("gigabytes", "cores", "runs", "share"),
    [
        (24, 16, 24, 0.25),
        (24, 4, 24, 0.5),
        (24, 16, 5, 0.5),
        (24, 16, 3, 1),
        (1.5, 16, 24, 0.5),
        (1.2, 16, 24, 1),
    ],
)
def test_trials_share_a_gpu_as_far_as_memory_cores_and_work_allow(
    gpu, choose, set_cores, gigabytes, cores, runs, share
):
    """On two GPUs."""
    gpu.count, gpu.memory, torch.cuda._cached_device_count = 2, int(gigabytes * (1 << 30)), None
    set_cores(cores)
    hardware = choose(heavy(), runs)
    assert (hardware.device, hardware.share, hardware.cpus) == ("cuda", share, 1)


LONG = heavy(rounds=10_000)


@pytest.mark.parametrize(
    ("experiment", "fields", "processes"),
    [
        (LONG, {}, 4),
        (LONG.replaced(placement=CUDA), {}, 4),
        (LONG, {"stacks": 2, "stacked": 8}, 2),
        (LONG, {"stacked": 8, "concurrent": 2}, 2),
    ],
)
def test_one_gpu_is_shared_among_the_stacks(choose, experiment, fields, processes):
    hardware = choose(experiment, **fields)
    assert (hardware.device, hardware.share, hardware.most) == ("cuda", 1 / processes, processes)


@pytest.mark.parametrize(
    ("experiment", "fields"),
    [
        pytest.param(heavy(rounds=50), {}, id="short on a GPU"),
        pytest.param(LONG, {"stacks": 1, "stacked": 24}, id="one stack"),
        pytest.param(heavy(model=network, rounds=10_000), {}, id="own code"),
        pytest.param(LONG.replaced({"loggers": ["TensorBoard"]}), {}, id="loggers"),
        pytest.param(LONG, {"writes_to_url": True}, id="folder at a URL"),
        pytest.param(LONG, {"route": "process"}, id="population"),
        pytest.param(LONG, {"concurrent": 1}, id="concurrent"),
    ],
)
def test_other_jobs_have_one_gpu_in_this_process(choose, experiment, fields):
    assert choose(experiment, **fields) == Hardware("cuda")


def test_a_gpu_with_free_memory_for_one_process_is_not_shared(gpu, choose):
    gpu.others = gpu.memory - (1 << 30)
    assert choose(LONG.replaced(placement=CUDA)) == Hardware("cuda")


def test_the_gpu_competes_with_the_cores_that_the_job_would_use(choose, set_cores):
    set_cores(128)
    assert choose(LONG, 128) == Hardware("cpu", most=128, is_local=True)
    assert choose(LONG, 128, stacked=8).share == 0.25
    set_cores(8)
    assert choose(LONG, 128).share == 0.25


@pytest.mark.slow
def test_four_runs_train_on_quarters_of_one_gpu_unasked(tmp_path, monkeypatch):
    """They are planned for many rounds, and reach their target early. The folder exists only in this process."""
    monkeypatch.setattr(import_paths, "is_command", lambda: True)  # a command's own code may leave it
    model = {"name": "tests.system.gpu.counted_network:network_of_four", "folder": str(tmp_path)}
    experiment = LONG.replaced({"model": model, "stop": {"target": {"loss": 2.29}}, "evaluate_every": 1})
    monkeypatch.setenv("PYTHONPATH", shared_modules()["PYTHONPATH"])
    monkeypatch.setattr(start_local_ray, "cores", lambda: 4)
    ray.shutdown()
    try:
        found, lines = swept(experiment, [0.1, 0.2, 0.3, 0.4], f"memory://{tmp_path.name}/sweep", chunk=1)
        assert not ray.is_initialized()  # the program may start its own
    finally:
        ray.shutdown()
    assert lines[0] == "The runs train on 1 GPU, in processes with 0.25 GPU each."
    fractions = [float(file.read_text()) for file in tmp_path.glob("*.share")]
    assert fractions == pytest.approx([0.25 - gpu_memory.CONTEXT / GPU.memory] * 4)
    assert devices(found) == {"cuda"}
    require_cpu_numbers(found, experiment)
