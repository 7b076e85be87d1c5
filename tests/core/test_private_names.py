"""Each private name of torch and Ray that raysim uses exists, and a version without it gets a message with the cure."""

import re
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
    assert hasattr(TABLES[library], name)


def test_a_missing_name_is_explained(monkeypatch):
    monkeypatch.delattr(torch.nn.utils.parametrize, "_inject_property")
    with pytest.raises(
        ImportError, match=r"parametrize._inject_property, which torch \S+ does not.*'torch==2"
    ):
        torch_internals.inject_property(None, "weight")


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
