"""Two processes at one run folder: the first one notices, stops and names the second; their files do not mix."""

import json
import math
import os
import re
from pathlib import Path

import fsspec
import pytest

import raysim as rs
from raysim._experiment.storage import file_io
from raysim._experiment.storage.folder_lock import FILE, FolderOwner, Superseded, gone
from raysim._experiment.storage.manifest import CheckpointError
from tests.coordinator import moody
from tests.coordinator.moody import Moody, refuse
from tests.coordinator.run_folder.runs import KEPT, URL, refused, relent, watched
from tests.support.experiments import digits, same

pytestmark = pytest.mark.usefixtures("moody_storage")


@pytest.fixture
def always_checked(monkeypatch):
    """The owner is checked before every file."""
    monkeypatch.setattr(file_io, "OWNER_TTL", 0.0)


def contents(place):
    """Every file in a folder and its bytes."""
    if place == URL:
        return {name: bytes(file.getvalue()) for name, file in Moody.store.items()}
    root = Path(str(place).removeprefix("file://"))
    return {str(f): f.read_bytes() for f in root.rglob("*") if f.is_file()}


def run_with(action, event, round, sim, place):
    """Run an experiment and call a function once, at an event of a round.

    Returns the message if another process took over, and the rounds of all events.
    """
    done, rounds, message = [], [0], ""

    def watch(seen):
        rounds.append(seen.get("round", 0))
        if seen["kind"] == event and seen.get("round", round) == round and not done:
            done.append(True)
            action()

    try:
        watched(sim, place, watch)
    except Superseded as error:
        message = str(error)
    return message, rounds


@pytest.mark.slow
def test_a_run_that_is_resumed_elsewhere_stops_and_writes_no_more(place, always_checked):
    sim, after = digits(rounds=6, checkpoint_every=2, local=KEPT), {}

    def elsewhere():
        assert same(sim.run(None), rs.resume(place))
        after.update(contents(place))

    message, _ = run_with(elsewhere, "checkpoint", 2, sim, place)
    for said in (str(place), str(os.getpid()), os.uname().nodename, "raysim resume"):
        assert said in message
    assert re.search(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d UTC", message)
    assert contents(place) == after
    assert same(sim.run(None), rs.Result.read(place))


@pytest.mark.slow
def test_of_two_runs_that_start_together_the_second_owns_the_folder(place):
    """Neither has written run.json when the other looks."""
    sim, after = digits(rounds=2), {}

    def elsewhere():
        sim.run(place)
        after.update(contents(place))

    assert run_with(elsewhere, "prepared", None, sim, place)[0]
    assert contents(place) == after


def test_the_working_folder_of_a_superseded_run_is_deleted(tmp_path):
    sim = digits(rounds=4, checkpoint_every=2)
    assert run_with(lambda: rs.resume(URL), "checkpoint", 2, sim, URL)[0]
    assert list(tmp_path.iterdir()) == []


def test_a_checkpoint_costs_one_small_read():
    digits(rounds=5, checkpoint_every=1).run(URL)
    checks = [path for what, path in Moody.seen if what == "read" and path.endswith(FILE)]
    assert len(checks) == 5 + 2  # and one at the beginning and the end


def test_a_new_owner_is_noticed_between_checkpoints(always_checked, monkeypatch):
    # On a busy machine, a slow upload would postpone the next one.
    monkeypatch.setattr(file_io, "UPLOAD_SHARE", 1e9)
    monkeypatch.setattr(file_io, "PAUSE", 0.0)
    message, rounds = run_with(FolderOwner(URL).take, "round", 2, digits(rounds=6), URL)
    assert message
    assert max(rounds) == 2


@pytest.mark.slow
def test_a_new_owner_during_an_upload_finds_no_manifest(always_checked):
    sim = digits(rounds=4, checkpoint_every=2, local=KEPT)
    times = []

    def elsewhere(what, path):
        if what == "write" and path.endswith("000002/rows-0.safetensors"):
            times.append(path)
            FolderOwner(URL).take()

    Moody.refuse = staticmethod(elsewhere)
    with pytest.raises(Superseded):
        sim.run(URL)
    assert len(times) == 1
    assert "checkpoints/000002/manifest.json" not in moody.names("bucket/runs/x")
    relent()
    assert same(sim.run(None), rs.resume(URL))


def test_without_reading_the_owner_no_checkpoint_is_written(monkeypatch):
    monkeypatch.setattr(
        file_io, "UPLOAD_SHARE", math.inf
    )  # on a slow machine, metrics would wait and be refused too
    monkeypatch.setattr(file_io, "PAUSE", 0.0)
    refuse(PermissionError("no"), "read", path=FILE, after=2)
    with pytest.raises(CheckpointError, match=r"round 2 .*round 1"):
        digits(rounds=3, checkpoint_every=1).run(URL)


def test_a_deleted_owner_file_is_written_again(tmp_path):
    assert not run_with((tmp_path / FILE).unlink, "round", 1, digits(rounds=3), tmp_path)[0]
    assert json.loads((tmp_path / FILE).read_text())["pid"] == os.getpid()


def test_an_unreadable_owner_file_is_another_owner(tmp_path):
    assert run_with(lambda: (tmp_path / FILE).write_text('{"tok'), "round", 1, digits(rounds=3), tmp_path)[0]


@pytest.mark.slow
def test_a_new_owner_deletes_what_was_half_written(tmp_path):
    sim, run = digits(rounds=2), tmp_path / "run"
    sim.run(run)
    for rounds, place in ((3, run), (4, f"file://{run}")):
        (run / "checkpoints" / "000009.0a1b2c3d.tmp").mkdir()
        (run / "checkpoints" / "000009.0a1b2c3d.tmp" / "server.safetensors").touch()
        (run / "run.json.0a1b2c3d.tmp").touch()
        rs.resume(place, sim.replaced(rounds=rounds))
        assert not list(run.rglob("*.tmp"))


def test_storage_that_refuses_the_owner_file(tmp_path):
    digits(rounds=1).run(URL)
    refuse(PermissionError("locked"), path=FILE)
    with refused(f"{URL} .*locked"):
        rs.resume(URL, digits(rounds=2))
    assert fsspec.filesystem("moody").exists(f"/bucket/runs/x/{FILE}")


@pytest.mark.slow
@pytest.mark.parametrize("evaluate_every", [1, 100])
def test_a_folder_that_is_renamed_during_the_run_is_not_created_again(tmp_path, evaluate_every):
    """The new one would look like a whole run, without its first rounds."""
    sim = digits(rounds=6, checkpoint_every=2, local=KEPT, evaluate_every=evaluate_every)
    rename = lambda: os.rename(tmp_path / "run", tmp_path / "other name")
    with pytest.raises(CheckpointError, match=r"renamed.*raysim resume"):
        run_with(rename, "round", 3, sim, tmp_path / "run")
    assert [path.name for path in tmp_path.iterdir()] == ["other name"]
    assert same(sim.run(None), rs.resume(tmp_path / "other name"))


def test_a_number_too_large_for_a_process(tmp_path):
    (tmp_path / FILE).write_text(json.dumps({"host": os.uname().nodename, "pid": 2**70}))
    assert not gone(tmp_path)
