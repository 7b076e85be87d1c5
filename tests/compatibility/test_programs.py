"""Programs of released states run, and find what they found then."""

import json
import runpy
import sys
import warnings
from pathlib import Path

import pytest

PROGRAMS = Path(__file__).parent / "programs"
FOUND = json.loads((PROGRAMS / "numbers.json").read_text())
"""What each program's ``numbers`` were with the release that its name begins with."""
FOUND["d55aaed_tuning"]["iterations"] = 9.104752
"""Corrected. Up to 0.5.0 the search found this with max_rounds of 120 or more, and 10.68 with the program's 60."""


@pytest.fixture(autouse=True)
def forgotten():
    """The manual's examples have a module of this name too."""
    yield
    sys.modules.pop("my_parts", None)


@pytest.mark.parametrize("program", FOUND)
def test_a_program_of_a_release_finds_what_it_found(program):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of old names
        numbers = runpy.run_path(str(PROGRAMS / f"{program}.py"))["numbers"]
    assert numbers == pytest.approx(FOUND[program], rel=1e-5)
