"""No GPU is idle in a round with as many clients as GPUs, and all train equally many."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


@pytest.mark.ray
@pytest.mark.slow
def test_all_gpus_share_a_round():
    """In a process of its own, since the Ray of the session has no GPUs."""
    env = os.environ | {"PYTHONPATH": os.pathsep.join([str(ROOT), os.environ.get("PYTHONPATH", "")])}
    command = [sys.executable, "-m", "tests.runtime.actors.several_gpus"]
    done = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-3000:]
    found = json.loads(done.stdout.partition("said: ")[2])
    for size, clients in found.items():
        assert sum(clients) == int(size)
        assert min(clients) >= 1
        assert max(clients) - min(clients) <= 1
