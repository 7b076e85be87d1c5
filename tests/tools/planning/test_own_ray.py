"""A plan starts Ray as a run does. One that Ray started itself would be open to the network."""

import os
import subprocess
import sys

import pytest

import raysim as rs
from tests.support.experiments import digits


@pytest.mark.slow
def test_a_plan_with_actors_does_not_let_ray_start_itself(tmp_path):
    (tmp_path / "small.yaml").write_text(digits(placement=rs.Placement(actors=1)).to_yaml())
    done = subprocess.run(
        [sys.executable, "-m", "raysim", "plan", tmp_path / "small.yaml"],
        env=os.environ | {"RAY_ENABLE_AUTO_CONNECT": "0"},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr
    assert "rounds on client actors" in done.stderr
