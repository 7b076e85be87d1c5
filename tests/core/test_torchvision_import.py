"""torchvision comes in late, beside any build of torch, and is left alone where its plain import works."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def python(code, check=True):
    command = [sys.executable, "-W", "error::UserWarning", "-c", code]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=280)
    assert done.returncode == 0 or not check, done.stderr[-3000:]
    return done


@pytest.mark.slow
def test_it_is_repaired_only_where_the_plain_import_fails():
    """``.ci/run`` has an environment of each kind."""
    fails = python("import torchvision", check=False).returncode != 0
    code = """
import sys, raysim.data, raysim.models, torch
from raysim import vision
assert "torchvision" not in sys.modules
assert vision.datasets().MNIST and vision.transforms().ColorJitter
from torchvision.models import resnet18
assert resnet18(num_classes=10).eval()(torch.zeros(2, 3, 32, 32)).shape == (2, 10)
print(bool(vision.LIBRARIES))
"""
    assert python(code).stdout.strip() == str(fails)
