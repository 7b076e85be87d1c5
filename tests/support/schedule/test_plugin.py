"""The real pytest chooses and records the tests of a small project."""

import itertools
import os
import subprocess
import sys

import pytest

from tests.support.schedule.costs import FILE, ROOT, Costs

TESTS = """
import pytest
@pytest.mark.sample(2)
@pytest.mark.parametrize("a", "xyz")
@pytest.mark.parametrize("b", "123")
@pytest.mark.parametrize("c", "pqr")
def test_crossed(a, b, c): pass
@pytest.mark.exhaustive
def test_rare(): pass
@pytest.mark.sample(1, of="both")
def test_one(): pass
@pytest.mark.sample(1, of="both")
def test_other(): pass
"""


@pytest.fixture
def run(tmp_path):
    """Runs pytest in the project, and returns the names of the cases that passed."""
    (tmp_path / FILE).parent.mkdir(parents=True)
    (tmp_path / FILE).touch()
    plugins = "-p xdist.plugin -p tests.support.schedule.plugin -p tests.support.schedule.recording"
    (tmp_path / "pytest.ini").write_text(f"[pytest]\naddopts = {plugins} -m 'not slow' --seconds=seconds")
    env = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PATH": os.environ["PATH"]}

    def passed(*options):
        (tmp_path / "seconds").write_text("")
        subprocess.run([sys.executable, "-m", "pytest", *options], cwd=tmp_path, env=env, check=True)
        lines = (tmp_path / "seconds").read_text().splitlines()
        return [line.partition("::test_")[2] for line in lines if "\tcall\tpassed" in line]

    return passed


def test_a_named_file_runs_its_sample_or_everything(run, tmp_path):
    (tmp_path / "tests/test_some.py").write_text(TESTS)
    assert len(run("tests/test_some.py")) == 3 + 1
    assert len(run("--all-cases")) == 27 + 3


def test_shards_have_every_test_once_and_every_pair_of_a_product(run, tmp_path):
    (tmp_path / "tests/test_some.py").write_text(TESTS)
    names = run("-n0", "--shard=1/2") + run("-n0", "--shard=2/2")
    assert len(set(names)) == len(names) < 20
    assert {"rare", "one", "other"} < set(names)
    values = [name[len("crossed[") : -1].split("-") for name in names if "[" in name]
    assert len({pair for case in values for pair in itertools.combinations(case, 2)}) == 27


def test_tiers_go_by_the_record_and_new_tests_always_run(run, tmp_path):
    tests = "".join(f"def test_{name}(): pass\n" for name in ("cheap", "dear", "huge", "new"))
    (tmp_path / "tests/test_some.py").write_text(tests)
    costs = {"cheap": 1, "dear": 500_000, "huge": 9_000_000}
    (tmp_path / FILE).write_text(
        "".join(f"tests/test_some.py::test_{n}\t\t.={ms}\n" for n, ms in costs.items())
    )
    assert run() == run("-n0", "-m", "first") == ["cheap", "new"]
    git = "git init -q && git add . && git -c user.name=test -c user.email= commit -qm tests"
    subprocess.run(git, shell=True, cwd=tmp_path, check=True)
    (tmp_path / "tests/test_untracked.py").write_text("def test_changed(): pass")
    assert run("-n0", "--landing=HEAD") == ["changed", "dear", "new"]


def test_the_record_separates_shared_costs_and_finds_extras(run, tmp_path):
    (tmp_path / "optuna.py").write_text("import time; time.sleep(0.5)")
    (tmp_path / "tests/test_some.py").write_text("""
import pytest, time
@pytest.fixture(scope="module")
def shared(): time.sleep(0.5)
def test_first(shared): import optuna
class TestIt:
    def test_second(self, shared): import optuna; time.sleep(0.2)
""")
    (tmp_path / FILE).write_text("tests/test_some.py::test_gone\t\t.=1\ntests/test_gone.py\t\t.=1\n")
    run("-n1", "--record-costs")
    _, second, first, shared = Costs.read(tmp_path).values()
    assert first.needs == second.needs == {"extras", "tests/test_some.py@shared"}
    assert first.mean < 0.5 <= shared.mean
    assert second.mean >= 0.2
