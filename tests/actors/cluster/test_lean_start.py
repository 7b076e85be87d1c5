"""A run on a Ray of its own starts no process and imports no large library that it does not need."""

import pytest

from raysim._tools.bench.timing_helpers import run_python

PROGRAM = """
import json, sys
import psutil, ray
import raysim as rs
from raysim._actors import warm_actors

def large_imports(_=None):
    names = ("matplotlib", "numba", "pandas", "ray.dashboard.optional_deps", "ray.tune", "scipy.cluster", "sklearn")
    return [name for name in names if name in sys.modules]

found = {}

def look(event):
    if not found:
        found["driver"] = large_imports()
        found["processes"] = [" ".join(child.cmdline()[:3]) for child in psutil.Process().children(True)]

rs.run(sys.argv[1], overrides=["rounds=1", "data.copies=1", "partition.clients=100"], on_event=look)
started = warm_actors.idle[0][0]
actors = [started.coordinator, *started.reserved.actors]
found["actors"] = ray.get([actor.__ray_call__.remote(large_imports) for actor in actors])
print(json.dumps(found))
"""


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_processes_and_imports_of_the_quick_start(tmp_path, pytestconfig):
    file = pytestconfig.rootpath / "examples" / "quickstart.yaml"
    found = run_python(["-c", PROGRAM, str(file)], folder=tmp_path).result()
    assert found["driver"] == ["matplotlib", "pandas"]  # for the figure, imported while Ray started
    assert found["actors"] == [["pandas"], [], []]  # the coordinator writes metrics.parquet
    processes = "\n".join(found["processes"])
    assert processes.count("ray::CoordinatorActor") == 1
    assert processes.count("ray::ClientActor") == 2
    assert processes.count("ray::IDLE") == processes.count("monitor.py") == 0
