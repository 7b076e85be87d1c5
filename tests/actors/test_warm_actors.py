"""Actors that wait for the next run: the same processes, the same bits, and never with yesterday's code."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
RUNS = """
import importlib, os, sys
import psutil, ray
import raysim as rs
from raysim._actors import warm_actors
from tests.support.experiments import digits, same
import mine

place = rs.Placement(actors=1, cpus_per_actor=0.5)

def run():
    sim = digits(model=rs.models.Custom(mine.network), placement=place)
    assert same(sim.run(None), sim.replaced(placement=rs.Placement()).run(None))
    started = warm_actors.idle[0][0]
    actors = (started.coordinator, *started.reserved.actors)
    return ray.get([actor.__ray_call__.remote(lambda _: os.getpid()) for actor in actors]), started

first, one = run()
LARGE = {"matplotlib", "numba", "pandas", "ray.dashboard.optional_deps", "ray.tune", "scipy.cluster", "sklearn"}
imported = ray.get(one.reserved.actors[0].__ray_call__.remote(lambda _: LARGE & set(sys.modules)))
assert not imported, imported
processes = " ".join(" ".join(child.cmdline()[:3]) for child in psutil.Process().children(True))
assert "ray::ClientActor" in processes and "ray::IDLE" not in processes and "monitor.py" not in processes, processes
second, two = run()
assert one is two and first == second and len(set(first)) == 2, (first, second)
assert two.fits(place) and not two.fits(rs.Placement(actors=2, cpus_per_actor=0.5))
file = mine.__file__
text = open(file).read()
open(file, "w").write(text.replace("8", "16"))
os.utime(file, (1, 1))
importlib.reload(mine)
third, three = run()
assert three is not two and not set(third) & set(second), (second, third)
warm_actors.release()
assert not warm_actors.idle
print("all is well")
"""
NETWORK = """
from torch import nn

def network():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.ReLU(), nn.Linear(8, 10))
"""


@pytest.mark.timeout(900)
def test_actors_wait_for_the_next_run(tmp_path):
    """In a process of its own, which starts Ray by itself: only there actors wait. That Ray has nothing needless."""
    (tmp_path / "mine.py").write_text(NETWORK)
    path = os.pathsep.join([str(ROOT), str(tmp_path), os.environ["PYTHONPATH"]])
    environment = os.environ | {"PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1"}
    command = [sys.executable, "-W", "ignore", "-c", RUNS]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
    assert "all is well" in done.stdout
