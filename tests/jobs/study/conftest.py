"""A study that has run, for tests of what is read or continued."""

import shutil

import pytest

import raysim as rs
from tests.jobs.study.small import TEXT


@pytest.fixture(scope="session")
def finished(tmp_path_factory):
    """The folder of a study that has run to its end; to be read only."""
    folder = tmp_path_factory.mktemp("study") / "out"
    rs.Study.from_yaml(TEXT).run(folder)
    return folder


@pytest.fixture
def copied(finished, tmp_path, monkeypatch):
    """A current folder with a copy of it, ``out``."""
    monkeypatch.chdir(tmp_path)
    shutil.copytree(finished, "out")
