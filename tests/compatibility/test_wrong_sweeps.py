"""Sweeps whose tables the release 81c7064e got wrong warn when they are read, and are right after a resume."""

import shutil
import sys
from pathlib import Path

import pytest

import raysim as rs
from raysim.tuning import Sweep, sweep
from tests.compatibility.sweeps.make_wrong import on_loaders

pytestmark = pytest.mark.usefixtures("blank_figures")
FAULTS = {
    "budget": "other numbers than within uplink",
    "best": "best.yaml is not .*rounds was 6",
    "edited": r"best.yaml is not .*lr was 1\.0",
    "losses": "other numbers than final accuracy",
    "seeds": "different rounds",
    "unmeasured": "client_loss was not measured",
}
IN_TUNE = [pytest.param(name, marks=[pytest.mark.ray, pytest.mark.slow]) for name in ("seeds", "unmeasured")]


@pytest.fixture(autouse=True)
def old(tmp_path, monkeypatch):
    shutil.unpack_archive(Path(__file__).parent / "sweeps/81c7064e-wrong.tar.gz", tmp_path, filter="data")
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("name", FAULTS)
def test_reading_warns(name):
    with pytest.warns(UserWarning, match=FAULTS[name]):
        Sweep.read(name)


def test_a_right_one_does_not_warn_and_keeps_its_stopped_runs():
    before = Path("right/trials.jsonl").read_text()
    assert "stopped" in before
    assert len(Sweep.read("right").run(resume=True).runs) == 3
    assert Path("right/trials.jsonl").read_text() == before


@pytest.mark.parametrize("name", ["budget", "best", "edited", "losses", *IN_TUNE])
def test_resuming_corrects(name, request):
    if name in ("seeds", "unmeasured"):
        request.getfixturevalue("ray_session")
    lines = []
    with pytest.warns(UserWarning, match="earlier release"):
        found = Sweep.read(name).run(resume=True, tell=lines.append)
    assert any("/" in line.split()[0] for line in lines) == (
        name in ("seeds", "unmeasured")
    )  # else nothing trains
    trials, metric = Sweep.read(name).trials(), found.definition.block.metric  # without a warning now
    assert (trials.groupby("trial")["rounds_done"].nunique() == 1).all()
    claimed = trials["value"][trials["trial"] == found.table()["trial"][0]].iloc[0]
    assert rs.run(f"{name}/best.yaml", None).metrics[metric].iloc[-1] == pytest.approx(claimed, rel=1e-4)


@pytest.mark.parametrize(("lr", "repeated"), [(0.1, 0), (0.2, 2)])
@pytest.mark.filterwarnings("ignore:.*repeats 2 runs.*lr was 0.1")
@pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="the folder has digests of its byte code")
def test_a_sweep_on_loaders_grows(lr, repeated):
    over = {"local.train": [{"momentum": momentum} for momentum in (0.5, 0.0, 0.9)]}
    with pytest.raises(rs.ConfigError, match="data"):
        sweep(on_loaders(shift=1.0), over, folder="loaders", resume=True)
    lines = []
    found = sweep(on_loaders(lr=lr), over, folder="loaders", resume=True, tell=lines.append)
    assert sum("/" in line.split()[0] for line in lines) == 1 + repeated
    fresh = sweep(on_loaders(lr=lr), over, folder=None)
    assert found.trials()["value"].tolist() == pytest.approx(fresh.trials()["value"].tolist(), rel=1e-4)
