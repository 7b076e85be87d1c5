"""Run folders behind URLs: the same files as on a disk, the same bits after an interruption, and refused files."""

import importlib
import json
import sys
from pathlib import Path

import fsspec
import pytest
import torch

import raysim as rs
from raysim._experiment.storage import file_io
from raysim._experiment.storage.manifest import CheckpointError
from tests.coordinator import moody
from tests.coordinator.moody import Moody, refuse
from tests.coordinator.run_folder.runs import KEPT, URL, refused, relent
from tests.support.commands import call
from tests.support.experiments import digits, same

pytestmark = pytest.mark.usefixtures("moody_storage")


def status():
    return json.loads(file_io.text(URL, "run.json"))["status"]


# ---- files -----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_url_has_the_same_files_as_a_folder(tmp_path, figures):
    sim = digits(rounds=4, checkpoint_every=1, local=KEPT)
    expected = sim.run(tmp_path / "run")
    result = sim.run(URL)
    assert same(expected, result)
    assert (result.folder, result.label) == (URL, "x")
    local = [str(f.relative_to(tmp_path / "run")) for f in (tmp_path / "run").rglob("*") if f.is_file()]
    assert moody.names("bucket/runs/x") == sorted(local)
    assert [f.name for f in tmp_path.iterdir()] == ["run"]  # the working folder is deleted
    assert status() == "finished"


def test_a_result_is_read_back(place, tmp_path):
    result = digits(rounds=2).run(place)
    before = list(tmp_path.iterdir())
    back = rs.Result.read(f"{place}/")
    assert same(result, back)
    assert back.folder == place
    assert torch.equal(torch.cat([p.reshape(-1) for p in back.model().parameters()]), result.x_P)
    assert list(tmp_path.iterdir()) == before


def test_a_manifest_is_stored_last_and_deleted_first():
    digits(rounds=3, checkpoint_every=1, local=KEPT).run(URL)
    asked = [(what, p.removeprefix("/bucket/runs/x/")) for what, p in Moody.seen]
    for round in (1, 2, 3):
        name = f"checkpoints/00000{round}"
        written = [p for what, p in asked if what == "write" and (name in p or p == "metrics.jsonl")]
        last = written.index(f"{name}/manifest.json")
        assert written[last - 3] == "metrics.jsonl"
        assert {*written[last - 2 : last]} == {f"{name}/server.safetensors", f"{name}/rows-0.safetensors"}
        assert name not in "".join(written[last + 1 :])
    stored = asked.index(("write", "checkpoints/000001/manifest.json"))
    deleted = [p for what, p in asked[stored:] if what == "delete" and "000001" in p]
    assert deleted[0] == "checkpoints/000001/manifest.json"
    assert "checkpoints/000001/server.safetensors" in deleted


def test_metrics_are_stored_before_run_json_counts_their_lines(monkeypatch):
    late, file = [], file_io.FolderUploader.file

    def stored(self, name, *rest, **options):
        if name == "run.json":
            late.append("metrics.jsonl" in self.pending)
        file(self, name, *rest, **options)

    monkeypatch.setattr(file_io.FolderUploader, "file", stored)
    monkeypatch.setattr(file_io, "SLOW_UPLOAD", -1.0)  # every upload counts as slow
    sim = digits(rounds=3, local=rs.Local(optimizer=rs.optimizers.SGD(lr=1e38), steps=3, batch_size=8))
    assert sim.run(URL).status == "diverged"
    assert late == [False, False]


@pytest.mark.slow
@pytest.mark.parametrize("after", [0, 1, 5, 8])
def test_a_machine_that_dies_leaves_a_run_that_resumes(after):
    """Only what the storage has by then is left."""
    sim = digits(rounds=6, checkpoint_every=2, local=KEPT)
    refuse(KeyboardInterrupt(), path="runs/x/checkpoints", after=after)
    with pytest.raises(KeyboardInterrupt):
        sim.run(URL)
    relent()
    assert status() == "running"
    result = rs.resume(URL)
    assert same(sim.run(None), result)
    assert same(result, rs.Result.read(URL))


@pytest.mark.slow
def test_an_incomplete_checkpoint_does_not_count():
    sim = digits(rounds=5, checkpoint_every=2, local=KEPT)
    sim.replaced(rounds=4).run(URL)
    fs = fsspec.filesystem("moody")
    fs.rm_file("/bucket/runs/x/checkpoints/000004/rows-0.safetensors")
    with pytest.warns(UserWarning, match=r"round 2, .* 4 .*rows-0"):
        assert same(sim.run(None), rs.resume(URL, sim))
    fs.pipe_file("/bucket/runs/x/checkpoints/000005/manifest.json", b'{"round": 5, "ro')
    longer = sim.replaced(rounds=6)
    with pytest.warns(UserWarning, match=r"round 4, .* 5 .*manifest\.json"):
        assert same(longer.run(None), rs.resume(URL, longer))


@pytest.mark.slow
def test_commands_take_urls(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "e.yaml").write_text(digits(rounds=2, checkpoint_every=1).to_yaml())
    other = "moody://bucket/other/x"
    for url in (URL, other):
        assert call("run", "e.yaml", "--quiet", "--folder", url) == 0
    assert call("plot", URL, "--out", "a.png") == 0
    capsys.readouterr()
    assert call("compare", URL, other, "--out", "b.png") == 0
    assert "moody://bucket" in capsys.readouterr().out.replace("\n", "")  # the last words are the same
    assert call("resume", URL) == 2
    assert call("plot", "moody://bucket/none") == 2
    assert "run.json" in capsys.readouterr().err
    assert sorted(f.name for f in tmp_path.iterdir()) == ["a.png", "b.png", "e.yaml"]


# ---- storage that refuses --------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("what", "error", "again"),
    [
        ("write", PermissionError("Access Denied"), False),
        ("write", FileNotFoundError("no bucket"), False),
        ("read", PermissionError("Forbidden"), False),
        ("delete", PermissionError("Forbidden"), True),
        ("write", RuntimeError("lost"), True),
    ],
)
def test_storage_is_tried_before_the_run(what, error, again):
    sim = digits(rounds=2)
    if again:
        sim.replaced(rounds=1).run(URL)
    refuse(error, what, path="/.raysim")
    with refused(rf"{URL} .*{what[:4]}.*{error}"):
        rs.resume(URL, sim) if again else sim.run(URL)
    assert ("run.json" in moody.names("bucket/runs/x")) is again


def test_protocols_that_are_unknown_or_not_installed(monkeypatch):
    with refused("nonsense.*s3://"):
        digits().run("nonsense://bucket/x")
    monkeypatch.setitem(sys.modules, "s3fs", None)  # as if it were not installed
    monkeypatch.delitem(importlib.import_module("fsspec.registry")._registry, "s3", raising=False)
    with refused("pip install s3fs"):
        digits().run("s3://bucket/x")


def test_a_url_that_went_through_pathlib(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with refused("'s3://bucket/x'"):
        digits().run(Path("s3://bucket/x"))
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_a_checkpoint_that_is_refused_remains_on_this_machine(tmp_path):
    sim = digits(rounds=4, checkpoint_every=1, local=KEPT, keep_checkpoints="all")
    refuse(PermissionError("the key was revoked"), path="000003/server")
    with pytest.raises(CheckpointError, match=r"round 3 .*the key was revoked") as error:
        sim.run(URL)
    [working] = [f for f in tmp_path.iterdir() if f.is_dir()]
    for said in (str(working), "round 2", f"raysim resume {URL}"):
        assert said in str(error.value)
    relent()
    expected = sim.run(None)
    assert same(expected, rs.resume(working))
    assert same(expected, rs.resume(URL))


@pytest.mark.slow
def test_passing_errors_are_retried():
    sim = digits(rounds=4, checkpoint_every=1)
    times = []

    def every_second(what, path):
        if what == "delete":  # which fsspec asks file by file
            return None
        times.append(path)
        return OSError("connection reset") if len(times) % 2 else None

    Moody.refuse = staticmethod(every_second)
    assert same(sim.run(None), sim.run(URL))
    relent()
    assert same(sim.run(None), rs.Result.read(URL))


@pytest.mark.filterwarnings("default")
def test_refused_metrics_are_one_warning_until_the_next_checkpoint(tmp_path, monkeypatch):
    monkeypatch.setattr(file_io, "PAUSE", 0.0)
    monkeypatch.setattr(file_io, "UPLOAD_SHARE", 1e9)  # or a slow upload would hold back the next ones
    refuse(OSError("slow down"), path="metrics.", after=2)
    with (
        pytest.warns(UserWarning, match="metrics.jsonl: slow down") as caught,
        pytest.raises(CheckpointError, match="round 4"),
    ):
        digits(rounds=4).run(URL)
    assert sum("metrics.jsonl" in str(w.message) for w in caught) == 1
    [working] = [f for f in tmp_path.iterdir() if f.is_dir()]
    assert len((working / "metrics.jsonl").read_text().splitlines()) == 5


def test_metrics_that_were_refused_for_a_while_arrive(tmp_path, monkeypatch):
    monkeypatch.setattr(file_io, "PAUSE", 0.0)
    monkeypatch.setattr(file_io, "UPLOAD_SHARE", 1e9)  # or a slow upload would hold back the next ones
    times = []

    def some(what, path):
        times.extend([path] * ("metrics.jsonl" in path and what == "write"))
        return OSError("slow down") if "metrics.jsonl" in path and 1 < len(times) < 4 else None

    Moody.refuse = staticmethod(some)
    with pytest.warns(UserWarning, match="metrics.jsonl"):
        result = digits(rounds=6).run(URL)
    assert len(file_io.text(URL, "metrics.jsonl").splitlines()) == len(result.metrics) == 7
    assert list(tmp_path.iterdir()) == []


def test_slow_uploads_of_metrics_take_a_tenth_of_the_time(monkeypatch):
    """By a simulated clock, an upload takes 2 s and a round 1 s."""
    clock = [100.0]
    monkeypatch.setattr(file_io.time, "monotonic", lambda: clock[0])
    folder = file_io.FolderUploader(file_io.Storage(URL), require_owner=lambda age: None)
    (folder.path / "metrics.jsonl").write_text("{}\n")
    uploads = []

    def slow(what, path):
        uploads.append(clock[0])
        clock[0] += 2.0

    Moody.refuse = staticmethod(slow)
    for _ in range(100):
        clock[0] += 1.0
        folder.upload_throttled("metrics.jsonl")
    assert 4 <= len(uploads) <= 6
    assert "metrics.jsonl" in folder.pending
    folder.retry_pending_uploads()
    assert not folder.pending


def test_an_old_checkpoint_that_may_not_be_deleted_is_a_warning():
    refuse(PermissionError("retention"), "delete", path="000001")
    with pytest.warns(UserWarning, match=f"{URL} .*retention"):
        digits(rounds=3, checkpoint_every=1).run(URL)
    assert rs.Result.read(URL).status == "finished"


@pytest.mark.slow
@pytest.mark.parametrize("after", [0, 1])
def test_a_refused_run_json_is_a_warning_and_the_run_resumes(after):
    sim = digits(rounds=4, checkpoint_every=1)
    refuse(PermissionError("no"), path="run.json", after=after)
    with pytest.warns(UserWarning, match=r"run\.json"):
        expected = sim.run(URL)
    relent()
    assert ("run.json" in moody.names("bucket/runs/x")) == bool(after)
    with refused("raysim resume moody"):
        sim.run(URL)
    Moody.seen.clear()
    assert same(expected, rs.resume(URL))
    assert ("read", "/bucket/runs/x/checkpoints/000004/server.safetensors") in Moody.seen
    assert status() == "finished"
