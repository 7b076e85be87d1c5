"""Samples of cases cover every value, depend on their seed alone, and can be turned off."""

import itertools
import subprocess
import sys
from pathlib import Path

from tests.sampling import sample

TESTS = """
import pytest
@pytest.mark.sample(2)
@pytest.mark.parametrize("a", "vwxyz")
@pytest.mark.parametrize("b", [1, 2, 3])
def test_crossed(a, b): pass
@pytest.mark.exhaustive
def test_rare(): pass
def test_plain(): pass
@pytest.mark.sample(1, of="both")
def test_one(): pass
@pytest.mark.sample(1, of="both")
def test_other(): pass
"""


def test_other_seeds_reach_all_cases():
    cases = {f"{a}{b}": {a, b} for a, b in itertools.product("abcd", "123")}
    samples = [sample(cases, 1, seed) for seed in range(30)]
    assert all(len(kept) == 4 and set("".join(kept)) == set("abcd123") for kept in samples)
    assert set().union(*samples) == set(cases)
    assert sample(dict(reversed(cases.items())), 1, 0) == samples[0]


def test_pytest_runs_the_sample_or_everything(tmp_path):
    (tmp_path / "test_some.py").write_text(TESTS)
    env = {"PYTHONPATH": str(Path(__file__).parents[1]), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    for option, number in (("--sample-seed=1", 5 + 2), ("--all-cases", 15 + 4)):
        words = [sys.executable, "-m", "pytest", "-p", "tests.sampling", option, f"--seconds={number}.tsv"]
        subprocess.run(words, cwd=tmp_path, env=env, check=True, capture_output=True)
        assert (tmp_path / f"{number}.tsv").read_text().count("\tcall\tpassed") == number
