"""A job's own process does the same work for each run, however many there are, and keeps no memory afterwards."""

import cProfile
import gc
import sys

import numpy as np
import pytest

import raysim as rs
from raysim._clients.hardware.malloc_tuning import MB, resident
from tests.support.experiments import as_swept
from tests.tuning.fakes import train_by
from tests.tuning.hardware import pretend_cores
from tests.tuning.parts import LR, tiny

pytestmark = pytest.mark.usefixtures("blank_figures")


@pytest.mark.slow
@pytest.mark.parametrize(("path", "chunk"), [("local.clip_norm", 5)])
def test_a_further_run_takes_as_many_calls_in_a_large_sweep_as_in_a_small_one(
    path, chunk, tmp_path, monkeypatch
):
    metrics = as_swept(tiny()).run(None).metrics
    train_by(monkeypatch, lambda _: metrics)
    pretend_cores(monkeypatch, 2)  # so that it weighs further processes

    def count_calls(runs):
        values = [(i + 1) / 1000 for i in range(runs)]
        with cProfile.Profile() as profile:
            found = rs.tuning.sweep(
                tiny(), {path: values}, chunk=chunk, folder=tmp_path / str(runs), tell=len
            )
        assert (len(found.runs), found.failed) == (runs, [])
        return sum(entry.callcount for entry in profile.getstats())

    count_calls(10)  # fills the caches
    small, medium, large = map(count_calls, (35, 55, 255))
    # One call for each pair of runs would add 220.
    assert (large - medium) / 200 < (medium - small) / 20 + 100


JOBS = {
    "sweep": lambda experiment: rs.tuning.sweep(experiment, {LR: [0.1, 0.2]}, folder=None),
    "study": lambda experiment: rs.Study("s", {"a": experiment}, seeds=2).run(None),
    "regimes": lambda experiment: rs.tuning.regimes(
        experiment, folder=None, values=[2, 4], over=[LR], trials=3, seeds=1, budget={"rounds": 1}
    ),
}


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="other systems report only the peak of memory")
@pytest.mark.parametrize("name", JOBS)
def test_memory_stays_flat_over_several_jobs(name, tmp_path):
    """Each reads 16 MB of data. Python's own collections are rare in a real program, and turned off here."""
    x = np.random.default_rng(0).random((4000, 1000), np.float32)
    y = np.arange(len(x)) % 2
    np.savez(tmp_path / "data.npz", x_train=x, y_train=y, x_test=x[:20], y_test=y[:20])
    experiment = tiny(data=rs.data.Npz(str(tmp_path / "data.npz")), rounds=1)
    sizes = []
    gc.disable()
    try:
        for _ in range(4):
            JOBS[name](experiment)
            sizes.append(resident() / MB)
    finally:
        gc.enable()
    assert max(sizes) < sizes[0] + 16
