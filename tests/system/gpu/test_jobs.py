"""Sweeps, studies and searches of regimes choose their GPUs once, from all of their work."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.hardware import memory_estimate
from raysim._jobs import hardware_choice as job_hardware, runner
from tests.support.experiments import as_swept
from tests.system.gpu.both import CPU, CUDA, run
from tests.system.gpu.counted_network import network

pytestmark = pytest.mark.usefixtures("gpu", "blank_figures", "set_cores")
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


class Enough(BaseException):
    pass


@pytest.fixture
def announced(monkeypatch):
    """Returns the first line of a sweep, which ends there. The GPU is tried in this process instead of a worker."""

    def tell(line):
        raise Enough(line)

    def announced(experiment, stacks=24, stacked=1, **options):
        rates = np.linspace(0.01, 0.1, stacks * stacked).tolist()
        with pytest.raises(Enough) as first:
            rs.tuning.sweep(experiment, {LR: rates}, folder=None, tell=tell, chunk=stacked, **options)
        return str(first.value)

    monkeypatch.setattr(job_hardware, "PoolRunner", lambda *_: runner.Runner())
    return announced


def swept(experiment, rates=RATES, folder=None, **options):
    lines = []
    found = rs.tuning.sweep(experiment, {LR: rates}, folder=folder, tell=lines.append, **options)
    assert not found.failed, found.failed[0].error
    return found, lines


def devices(found):
    return {each.device for each in found.runs}


def require_cpu_numbers(found, experiment):
    for each in found.runs[:2]:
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
def test_trials_share_two_gpus_as_far_as_memory_cores_and_work_allow(
    gpu, announced, set_cores, gigabytes, cores, runs, share
):
    gpu.count, gpu.memory, torch.cuda._cached_device_count = 2, int(gigabytes * (1 << 30)), None
    set_cores(cores)
    assert f"on 2 GPUs, in processes with {share} GPU each" in announced(heavy(), runs)


LONG = heavy(rounds=10_000)
HERE = "The runs train on the GPU (Rehearsal GPU), in this process."


@pytest.mark.parametrize(
    ("options", "share"), [({}, 0.25), ({"stacks": 2, "stacked": 8}, 0.5), ({"concurrent": 2}, 0.5)]
)
def test_one_gpu_is_shared_among_the_stacks(announced, options, share):
    assert f"on 1 GPU, in processes with {share} GPU each" in announced(LONG, **options)


@pytest.mark.parametrize(
    ("experiment", "options"),
    [
        pytest.param(heavy(rounds=50), {}, id="short on a GPU"),
        pytest.param(heavy(model=network, rounds=10_000), {}, id="own code"),
        pytest.param(LONG, {"how": "population"}, id="population"),
        pytest.param(LONG, {"concurrent": 1}, id="concurrent"),
    ],
)
def test_other_jobs_have_one_gpu_in_this_process(announced, experiment, options):
    assert announced(experiment, **options) == HERE


def test_a_gpu_with_free_memory_for_one_process_is_not_shared(gpu, announced):
    gpu.others = gpu.memory - (1 << 30)
    assert announced(LONG.replaced(placement=CUDA)) == HERE


def test_the_gpu_competes_with_the_cores_that_the_job_would_use(announced, set_cores):
    set_cores(128)
    assert "The runs train on the CPU" in announced(LONG, 128)
    set_cores(8)
    assert "0.25 GPU each" in announced(LONG, 128)
