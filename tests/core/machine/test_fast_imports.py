"""What a new process imports, and what becomes of its garbage collector."""

import pytest

from raysim._tools.bench.timing_helpers import run_python

PROGRAM = """
import gc, json, sys, {}
heavy = [name for name in ("matplotlib", "pandas", "torchvision", "triton", "numba") if name in sys.modules]
print(json.dumps(dict(heavy=heavy, collects=gc.isenabled(), frozen=gc.get_freeze_count() > 10_000)))
"""


@pytest.mark.slow
def test_a_users_process_imports_little_and_keeps_its_collector():
    found = run_python(["-c", PROGRAM.format("raysim._coordinator.launch")]).result()
    assert found == {"heavy": [], "collects": True, "frozen": False}
