"""Each private name of torch and Ray that raysim uses exists, and a version without it gets a message with the cure."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from ray.tune import Trainable

from raysim._actors.cluster import ray_internals
from raysim._core.machine import torch_internals

ROOT = Path(__file__).parents[2]
TABLES = {"torch": torch_internals, "ray": ray_internals}


@pytest.mark.parametrize(
    ("library", "name"), [(library, name) for library, table in TABLES.items() for name in table.NAMES.paths]
)
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # of torch's compiler, as it is imported
def test_the_name_exists(library, name):
    TABLES[library].NAMES.find(name)


def test_a_missing_name_is_explained(monkeypatch):
    monkeypatch.delattr(torch.nn.utils.parametrize, "_inject_property")
    with pytest.raises(
        ImportError, match=r"parametrize._inject_property, which torch \S+ does not.*'torch==2"
    ):
        torch_internals.inject_property(None, "weight")


def test_a_missing_class_is_explained_when_it_is_used(monkeypatch):
    monkeypatch.delattr(torch.nn.modules.conv, "_ConvNd")

    class Derived(torch_internals.ConvNd):
        pass

    for use in (Derived, lambda: isinstance(1, (str, torch_internals.ConvNd))):
        with pytest.raises(ImportError, match="_ConvNd, which torch"):
            use()


WITHOUT_NAMES = """
import sys
from raysim._core.machine import torch_internals

for name in torch_internals.NAMES.paths.keys() - sys.argv[1:]:
    torch_internals.NAMES.paths[name] = "torch:gone"

from torch import nn
from tests.support import convolutional, plain

plain.assert_as_in_torch(lambda: nn.Linear(6, 3))
sim = convolutional.experiment("group norm", "equal").replaced({"execution.form": "stacked"})
convolutional.assert_trains_as_pytorch(sim.run(None), convolutional.plain_fedavg(sim))
"""


@pytest.mark.slow
def test_runs_do_without_the_names_that_they_do_not_need():
    needed = [
        "Norm",
        "BatchNorm",
        "InstanceNorm",
        "DeviceContext",
        "count_modes",
        "mode_at",
        "pop_mode",
        "push_mode",
    ]
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_NAMES, *needed], cwd=ROOT, capture_output=True, text=True, timeout=200
    )
    assert done.returncode == 0, done.stderr


def test_a_missing_field_of_tune_is_explained(monkeypatch):
    ray_internals.require_tune_fields()
    monkeypatch.setattr(Trainable, "__init__", lambda self: None)
    with pytest.raises(ImportError, match=r"ray.tune.Trainable._storage, which ray"):
        ray_internals.require_tune_fields()


def test_a_replaced_name_returns_after_an_error():
    before = ray_internals.handle_error
    with pytest.raises(KeyError, match="True"), ray_internals.NAMES.replace("handle_error", print):
        raise KeyError(ray_internals.handle_error is print)
    assert ray_internals.handle_error is before


def test_the_message_names_the_pinned_ray():
    pinned = re.findall(r"^ray==(\d+\.\d+)", (ROOT / "tests/constraints.txt").read_text(), re.M)
    assert ray_internals.NAMES.tested == max(pinned)
