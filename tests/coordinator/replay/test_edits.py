"""After an everyday edit of a project, a stored run is reused if and only if its numbers stay the same."""

import importlib
import linecache
import os
import sys
import warnings
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import pandas as pd
import pytest

import raysim as rs
from tests.coordinator.replay.edits import HARMFUL, HARMLESS, write_project

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def in_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    write_project()
    with mock.patch.dict(os.environ):
        yield


@contextmanager
def imported(script):
    """Yield a script as a new process would import it, and afterwards forget the project's modules."""
    importlib.invalidate_caches()
    try:
        with warnings.catch_warnings(action="ignore"):
            yield importlib.import_module(script)
    finally:
        for path in Path().glob("*.py"):
            sys.modules.pop(path.stem, None)
        linecache.clearcache()


@pytest.mark.parametrize(
    ("script", "edit"), [(script, edit) for script in HARMFUL for edit in HARMFUL[script]]
)
def test_a_run_does_not_go_on_after_an_edit_that_changes_its_numbers(script, edit):
    with imported(script) as module:
        module.experiment().replaced(rounds=4).run("runs/run")
    HARMFUL[script][edit]()
    with (
        imported(script) as module,
        pytest.raises(rs.ConfigError, match=r"differ|other data|ha(s|ve) changed"),
    ):
        rs.resume("runs/run", module.experiment())


@pytest.mark.parametrize("script", HARMLESS)
def test_a_study_is_reused_after_harmless_edits_and_leaves_the_users_outputs(script):
    def curves():
        with imported(script) as module:
            return rs.Study("wear", {"ours": module.experiment()}, seeds=1).run("runs/study").curves()

    outputs = lambda: {path.name: path.read_bytes() for path in Path().glob("outputs/*")}
    stored, before = curves(), outputs()
    for edit in HARMLESS[script]:
        edit()
    pd.testing.assert_frame_equal(curves(), stored)
    assert outputs() == before
    assert bool(before) == (script == "distilling")
