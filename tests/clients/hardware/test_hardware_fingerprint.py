"""What a run on CPUs records about its kernels; ``tests/system/gpu/test_device.py`` has the same for GPUs."""

import json

import raysim as rs
from tests.support.experiments import digits


def test_a_run_on_cpus_resumes_without_a_word(tmp_path):
    """Also one of a release that recorded nothing about GPUs."""
    sim = digits(rounds=2)
    sim.run(tmp_path / "run")
    assert json.loads((tmp_path / "run/run.json").read_text())["origin"]["machine"]["gpu"] == "none"
    rs.resume(tmp_path / "run", sim.replaced(rounds=3))
