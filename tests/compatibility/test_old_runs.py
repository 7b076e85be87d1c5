"""Runs that earlier releases left half-way: read, drawn, compared, and gone on with to the end that they had there.

``make_runs.py`` says how they were made.
"""

import io
import json
import math
import shutil
import subprocess
import sys
import tarfile
import warnings
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors.torch import load_file

import raysim as rs
from raysim._experiment.storage.manifest import FORMAT
from tests.compatibility import make_runs
from tests.compatibility.archives import EARLIER, RELEASES, contents
from tests.support.commands import call

HERE = Path(__file__).parent
pytestmark = pytest.mark.filterwarnings(
    "ignore:.*The run began on other hardware or libraries"
)  # other CPUs, other builds
CORRECTED = {
    ("d55aaed", "sign, vote"),
    ("d55aaed", "elastic, late clients"),
    ("0a81547", "kept and asynchronous"),
    ("0a81547", "budget"),
    ("0a81547", "scaffold with statistics"),
    ("2910da0", "asynchronous elastic"),
}
"""Runs that end elsewhere, since the release computed something wrong."""


RESUMED = {
    "d55aaed": (
        "adam", "attacked", "choco", "corrected", "elastic", "elastic, late clients", "feedback", "gossip", "lr-0.1",
        "own", "power", "private", "schedule", "sign, vote", "vote",
    ),
    "0a81547": (
        "asynchronous", "buffered", "budget", "deadline", "delayed momentum", "ditto", "keep", "kept and asynchronous",
        "patience", "scaffold with statistics", "sign", "table",
    ),
    "2910da0": (
        "aligned and timed", "asynchronous elastic", "augmented", "exact deadline", "extrapolated", "first signs",
        "late for the downlink", "noise at the server", "recorded", "sharpness", "skipping", "table of numbers",
        "tuned and asynchronous",
    ),
    "210cbca3": (
        "hierarchical", "moments", "oort", "pairs", "power of choice", "private examples", "round robin",
        "server link", "server link, asynchronous", "streaming",
    ),
    "81c7064e": ("elastic, late clients", "sign, vote"),
    "7c846e47": ("asynchronous elastic", "private"),
    "19c3fe13": ("kept and asynchronous", "scaffold with statistics"),
    "875deda4": ("own", "private examples"),
    "b065dd64": ("feedback", "table of numbers"),
    "9d14b3f8": ("buffered", "moments", "patience"),
    "e2b337f7": ("asynchronous", "own", "private", "table of numbers"),
}  # fmt: skip
"""Each kind of run, mostly from the first release that computed it rightly, which takes the most migrations."""
RUNS = [(release, name) for release in RELEASES for name in RESUMED[release]]
EXACT = ("bits_up", "bits_down", "client_updates", "sim_seconds")


def resumed(place, simulation=None):
    """Return the result, and its differences from the release's end by name."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        result = rs.resume(place / "run", simulation)
    found = {}
    weights = load_file(place / "end.safetensors")["x_P"]
    if not np.allclose(result.x_P, weights, rtol=1e-4, atol=1e-4, equal_nan=True):
        found["weights"] = float((result.x_P - weights).abs().max())
    then = pd.DataFrame(json.loads((place / "end.json").read_text()))
    for name in then:
        old, new = (np.asarray(table.get(name, []), float) for table in (then, result.metrics))
        rtol = 1e-5 if name in EXACT else 1e-3
        if old.shape != new.shape or not np.allclose(new, old, rtol=rtol, atol=1e-5, equal_nan=True):
            found[name] = f"{old[-2:]} then, {new[-2:]} now"
    return result, found


@pytest.fixture
def old(tmp_path):
    """Brings a run's folder out of its release's archive: ``run`` was killed, ``end`` ended."""

    def bring(release, name):
        with tarfile.open(HERE / f"runs-{release}.tar.gz") as archive:
            members = [member for member in archive if Path(member.name).parts[:1] == (name,)]
            archive.extractall(tmp_path / release, members, filter="data")
        return tmp_path / release / name

    return bring


def write_new_place(folder, file):
    """Write into experiment.yaml where the data are now, as a user does when they have moved."""
    path = folder / "experiment.yaml"
    lines = path.read_text().splitlines()
    path.write_text("\n".join(f"  path: {file}" if line.startswith("  path: ") else line for line in lines))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*this is the global model")
@pytest.mark.parametrize(("release", "name"), RUNS, ids=str)
@pytest.mark.filterwarnings("ignore:.*may have changed")  # see test_unknown_digests.py
@pytest.mark.usefixtures("secret_noise")
def test_a_run_goes_on_and_ends_as_it_would_have_ended(old, release, name, monkeypatch):
    was_wrong = (release, name) in CORRECTED
    if was_wrong:
        monkeypatch.setenv("RAYSIM_REPLAY", "0")  # else those whose first rounds differ are refused
    folder, mine = old(release, name) / "run", name == "own"
    given = make_runs.own(make_runs.experiment) if mine else None
    if name == "augmented":  # its arrays exist in Python only
        given = dict(make_runs.third())[name]
    if name.startswith("table"):
        write_new_place(folder, HERE / "sales.csv")
    before = rs.Result.read(folder, given)
    assert before.metrics["round"].tolist() == [0, 2, 4]
    held = load_file(folder / "checkpoints/000004/server.safetensors")["x_P"]
    assert len(before.x_P) > len(held) or torch.equal(before.x_P, held)  # some layers stay with clients
    assert before.model().training is False
    after, differences = resumed(folder.parent, given)
    assert bool(differences) == was_wrong, differences
    again = rs.Result.read(folder, given)
    assert torch.equal(again.x_P, after.x_P)


@pytest.mark.slow
@pytest.mark.parametrize(("format", "release"), list(enumerate(EARLIER, 1)))
def test_each_earlier_format_is_read_unchanged_names_its_release_once_and_resumes(old, format, release):
    place = old(release, "scaffold")
    files = lambda: contents(place / "run")
    before = files()
    with pytest.warns(rs.ReproducibilityWarning, match=rf"raysim, 0\.{format}\.0.*CHANGELOG") as said:
        assert rs.Result.read(place / "run").totals == rs.Result.read(place / "run").totals
    assert len(said) == 1
    assert files() == before
    assert resumed(place)[1] == {}
    assert files()[place / "run/experiment.yaml"] == before[place / "run/experiment.yaml"]
    with pytest.warns(rs.ReproducibilityWarning, match=rf"raysim, 0\.{format}\.0"):  # it still knows
        rs.Result.read((place / "run").rename(place / "resumed"))


def test_the_changelog_has_the_wrong_results_of_each_release():
    changelog = (HERE.parents[1] / "docs/CHANGELOG.md").read_text(encoding="utf-8")
    for format in range(1, FORMAT):
        of_next_release = changelog.split(f"\n## 0.{format + 1}.0\n")[1].split("\n## ")[0]
        assert f"### Results to compute again\n\nResults of 0.{format}.0 " in of_next_release


def test_a_run_that_its_release_computed_otherwise_is_refused(old):
    with pytest.raises(rs.ConfigError, match=r"bits_up after round 2 was 1062.*changelog"):
        resumed(old("d55aaed", "sign"))


@pytest.mark.slow
@pytest.mark.parametrize("release", [EARLIER[0], EARLIER[-1]])
def test_a_run_without_a_checkpoint_begins_again(old, release):
    place = old(release, "feddyn")
    shutil.rmtree(place / "run" / "checkpoints")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # that this may be another kind of processor
        end = rs.resume(place / "run").x_P
    assert torch.allclose(end, load_file(place / "end.safetensors")["x_P"], atol=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("release", [EARLIER[0], EARLIER[-1]])
def test_a_run_that_diverged_is_read(old, release, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    folder = old(release, "diverged") / "end"
    result = rs.Result.read(folder)
    assert result.status == "diverged"
    assert math.isnan(result.metrics["loss"].iloc[-1])
    assert call("plot", str(folder)) == 0
    with pytest.raises(rs.ConfigError, match="diverged"):
        rs.resume(folder)


@pytest.mark.slow
@pytest.mark.parametrize("release", [RELEASES[0]])
def test_a_finished_run_is_drawn_compared_and_goes_on_to_more_rounds(old, release, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    runs = [str(old(release, "averaging") / "end"), str(old(release, "scaffold") / "run")]
    assert call("plot", runs[0], "--out", "a.png") == 0
    assert call("compare", *runs) == 0
    assert call("run", f"{runs[0]}/experiment.yaml", "--folder", "again", "--quiet") == 0
    assert torch.allclose(rs.Result.read("again").x_P, rs.Result.read(runs[0]).x_P, atol=1e-4)
    assert call("resume", runs[0], "rounds=10", "--quiet") == 0
    assert rs.Result.read(runs[0]).totals["round"] == 10


def test_a_run_on_a_table_predicts_new_rows(old):
    """The archived notes say how to encode them; the network is linear."""
    result = rs.Result.read(old("0a81547", "table") / "run")
    frame, (price, weekday) = pd.read_csv(HERE / "sales.csv"), result.data_notes["features"]
    days = [frame["weekday"] == day for day in weekday["categories"]]
    x = np.column_stack([(frame["price"] - price["mean"]) / price["std"], *days])
    weight, bias = result.weights().values()
    best = (x @ weight.numpy().T + bias.numpy()).argmax(1)
    assert result.predict(frame)["predicted sold"].tolist() == best.tolist()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["table of numbers"])
def test_a_run_on_a_table_predicts_and_saves_what_its_release_predicted(old, name, tmp_path):
    place = old("2910da0", name)
    write_new_place(place / "run", HERE / "sales.csv")
    result, then = rs.Result.read(place / "run"), pd.read_csv(place / "predicted.csv")
    result.predict(HERE / "sales.csv").to_csv(tmp_path / "now.csv", index=False)
    pd.testing.assert_frame_equal(pd.read_csv(tmp_path / "now.csv"), then, rtol=1e-4)
    result.save(tmp_path / "model")
    command = [sys.executable, tmp_path / "model/predict.py", HERE / "sales.csv"]
    printed = subprocess.run(command, capture_output=True, check=True, timeout=120).stdout
    pd.testing.assert_frame_equal(pd.read_csv(io.BytesIO(printed)), then, rtol=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize("release", [RELEASES[0], RELEASES[2]])
def test_a_run_that_counted_no_examples_gets_no_total_of_them(old, release):
    folder = old(release, "feddyn") / "run"
    limited = rs.Result.read(folder).simulation.replaced(stop=(rs.Stop(examples_seen=1e9),))
    with pytest.raises(rs.ConfigError, match="did not count them"):
        rs.resume(folder, limited)
    result = rs.resume(folder)
    assert result.status == "finished"
    assert "examples_seen" not in {*result.metrics, *result.totals, *rs.Result.read(folder).totals}
