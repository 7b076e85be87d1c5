"""Digests of earlier formats held internal names: a run with a user's rule opens, and goes on once it is checked."""

import re
import tarfile
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file

import raysim as rs
from raysim._core.user_code.import_paths import snapshot_user_imports

pytestmark = pytest.mark.filterwarnings("ignore::raysim.ReproducibilityWarning")  # other CPUs, other builds
HERE = Path(__file__).parent


@pytest.fixture
def run(tmp_path, monkeypatch):
    with tarfile.open(HERE / "runs-9d14b3f8.tar.gz") as archive:
        archive.extractall(
            tmp_path, [each for each in archive if "own" in Path(each.name).parts], filter="data"
        )
    monkeypatch.syspath_prepend(HERE)
    forget = snapshot_user_imports()
    yield tmp_path / "own/run"
    forget()


def require_old_end(result, run):
    torch.testing.assert_close(result.x_P, load_file(run.parent / "end.safetensors")["x_P"])


def test_it_is_read_with_its_experiment(run):
    with pytest.warns(rs.ReproducibilityWarning, match="may have changed"):
        result = rs.Result.read(run)
    assert result.model()(torch.zeros(1, 4)).shape == (1, 1)


@pytest.mark.slow
def test_it_goes_on_once_it_is_accepted(run, monkeypatch):
    monkeypatch.setenv("RAYSIM_REPLAY", "0")
    with pytest.raises(rs.ConfigError, match=r"may have changed.*has been upgraded") as refusal:
        rs.resume(run)
    monkeypatch.setenv("RAYSIM_ACCEPT", re.search(r"RAYSIM_ACCEPT=(\S+)", str(refusal.value))[1])
    require_old_end(rs.resume(run), run)
