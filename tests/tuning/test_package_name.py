"""``raysim.tuning`` works beside a user's own ``tuning.py``, and ``tuning`` is a second name for the same modules."""

import ast
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]

OWN = """
import raysim as rs

class Halved(rs.optimizers.SGD):
    pass
"""
SWEEP = """
import raysim as rs, tuning
from raysim._core.user_code.import_paths import is_own
from raysim._tools.submit.upload import pack_upload

local = rs.Local(tuning.Halved(lr=0.1), steps=1, batch_size=8)
parts = dict(data=rs.data.Digits(), partition=rs.partitions.IID(4), model=rs.models.Linear())
sim = rs.Simulation(**parts, local=local, rounds=1)
found = rs.tuning.sweep(sim, {"local.optimizer.lr": [0.1, 0.2]}, how="tune", concurrent=1, folder=None)
assert [run.status for run in found.runs] == ["finished"] * 2, found.runs
assert is_own("tuning")
with pack_upload({"id": "x"}, "") as environment:
    print(environment["py_modules"][1])
"""


def python(*arguments, cwd, path=(ROOT,)):
    env = os.environ | {"PYTHONPATH": os.pathsep.join([*map(str, path), os.environ["PYTHONPATH"]])}
    done = subprocess.run([sys.executable, *arguments], cwd=cwd, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr[-3000:]
    return done.stdout


def test_sweeps_run_beside_a_users_own_tuning(tmp_path):
    (tmp_path / "tuning.py").write_text(OWN)
    assert python("-c", SWEEP, cwd=tmp_path).splitlines()[-1] == str(ROOT / "tuning")


def test_both_names_give_the_same_modules(tmp_path):
    code = """
import tuning, tuning.sweep, tuning.papers as old
import raysim.tuning.papers as new, raysim
from tuning.sweep import Sweep
assert old is new and tuning is raysim.tuning and Sweep is tuning.Sweep and callable(tuning.sweep)
"""
    python("-c", code, cwd=tmp_path)


def test_the_folder_is_found_where_a_job_unpacks_it(tmp_path):
    for name in ("raysim", "tuning"):
        shutil.copytree(ROOT / name, tmp_path / f"of_{name}" / name)
    (tmp_path / "tuning.py").write_text("")
    code = "from raysim._core.files.install_paths import tuning_folder; print(tuning_folder())"
    found = python("-c", code, cwd=tmp_path, path=(tmp_path / "of_raysim", tmp_path / "of_tuning"))
    assert Path(found.strip()) == tmp_path / "of_tuning" / "tuning"


def test_nothing_imports_the_name_that_users_can_hide():
    def at_run_time(node):
        for_types = isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"
        for child in node.orelse if for_types else ast.iter_child_nodes(node):
            yield child
            yield from at_run_time(child)

    for file in (f for folder in ("raysim", "tuning", "examples") for f in (ROOT / folder).rglob("*.py")):
        text = file.read_text()
        suspect = re.search(r"(from|import) +tuning", text)  # parsing every file takes seconds
        for node in at_run_time(ast.parse(text if suspect else "")):
            if isinstance(node, (ast.Import, ast.ImportFrom)):
                assert ast.unparse(node).split()[1].partition(".")[0] != "tuning", file
