"""``import raysim`` by itself: all its names, and nothing heavy until one is used."""

import subprocess
import sys

import pytest

import raysim


def alone(code):
    """What a fresh interpreter prints."""
    return subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=120
    ).stdout.split()


def test_every_public_name_is_there_and_listed():
    assert all(getattr(raysim, name) is not None for name in raysim.__all__)
    assert set(raysim.__all__) <= set(dir(raysim))


def test_a_wrong_name_is_an_attribute_error():
    with pytest.raises(AttributeError, match="no attribute 'Simulatoin'"):
        raysim.Simulatoin  # noqa: B018 (the look-up is the test)


def test_neither_the_package_nor_its_help_imports_anything_heavy():
    heavy = "print(*{'torch', 'pandas', 'ray', 'scipy', 'matplotlib'} & set(sys.modules))"
    assert alone(f"import sys, raysim, raysim._tools.cli; {heavy}") == []


@pytest.mark.slow
def test_a_name_is_imported_when_it_is_first_used():
    one = "import raysim as rs; print(rs.Placement(actors=2).actors)"
    every = "from raysim import *; print(resume.__module__, partitions.__name__, rs.parts.Rule.__name__)"
    assert alone(f"{one}; {every}") == ["2", "raysim._coordinator.launch", "raysim.data.partitions", "Rule"]
