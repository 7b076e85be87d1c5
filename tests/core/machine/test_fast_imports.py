"""What a new process imports, and what becomes of its garbage collector."""

import pytest

from raysim._tools.bench.timing_helpers import run_python

PROGRAM = """
import gc, json, sys, {}
heavy = [name for name in ("matplotlib", "pandas", "torchvision", "triton", "numba") if name in sys.modules]
print(json.dumps(dict(heavy=heavy, collects=gc.isenabled(), frozen=gc.get_freeze_count() > 10_000)))
"""


@pytest.mark.parametrize(
    ("module", "own_process"),
    [("raysim._coordinator.launch", False), ("raysim._actors.client_actor", True)],
)
def test_only_processes_of_raysim_hide_their_imports_from_the_collector(module, own_process):
    found = run_python(["-c", PROGRAM.format(module)]).result()
    assert found == {"heavy": [], "collects": True, "frozen": own_process}
