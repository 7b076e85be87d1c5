"""Logs are appended: a round costs no more for the rounds before it, and an unfinished run reads and resumes whole."""

import cProfile
import pstats
import shutil
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from raysim._experiment.storage import file_io, folder_lock, read_run_folder
from raysim._report.events import RoundDone
from raysim._tools.submit import pack_folder
from raysim._tools.web.figure_routes import source_file_stamps
from raysim._tools.web.index.run_index import RunIndex
from tests.coordinator.moody import refuse
from tests.coordinator.run_folder.damage import Killed, experiment, killed
from tests.coordinator.run_folder.runs import URL, flip, refused, relent, watched
from tests.support.experiments import same

pytestmark = pytest.mark.slow


def recording(**changes):
    """A tiny experiment that records all it can, after every round."""
    most = {"evaluation": rs.Evaluation(test=0.2, every=1), "record": "clients", "checkpoint_every": 1}
    return experiment(**most | changes)


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    """A piece has two or three lines of metrics, and only checkpoints upload them."""
    monkeypatch.setattr(file_io, "PIECE", 1500)
    monkeypatch.setattr(file_io, "SLOW_UPLOAD", -1.0)
    monkeypatch.setattr(file_io, "PAUSE", 1e9)


@pytest.fixture(scope="module")
def whole():
    return recording().run(None)


@pytest.fixture(scope="module")
def unfinished(tmp_path_factory):
    """A run that was killed after round 5, before that round's checkpoint."""
    folder = tmp_path_factory.mktemp("logs") / "run"
    killed(recording(), folder, 5, outright=True)
    return folder


def assert_same_tables(result, whole, last=6):
    for found, expected in ((result.clients, whole.clients), (result.cohort(), whole.cohort())):
        pd.testing.assert_frame_equal(found, expected[expected["round"] <= last], check_exact=True)


def logs_in(place):
    return [name for name in file_io.list_folder(place) if ".log" in name or "jsonl." in name]


# ---- the cost of a round ---------------------------------------------------------------------------------------------

TIMED = rs.Devices(step_seconds=0.1, speed=rs.devices.Pareto(cap=30), up=1e6)
PLAIN = {"rule": rs.rules.Averaging(), "uplink": ()}
COSTLY = {
    "disk": ("{}", {"devices": TIMED, "stop": (rs.Stop(patience=100),)}),
    "url": ("file://{}", {"devices": TIMED}),
    "asynchronous": ("{}", PLAIN | {"devices": TIMED, "rule": rs.rules.FedBuff(buffer=2)}),
}


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts the bytes that a thread writes")
@pytest.mark.parametrize("name", COSTLY)
def test_late_rounds_write_and_call_no_more_than_early_ones(name, tmp_path):
    place, changes = COSTLY[name]
    written, calls, profile = {}, {}, cProfile.Profile()

    def measure(event):
        if not isinstance(event, RoundDone):
            return
        counters = Path("/proc/thread-self/io").read_text()
        written[event.round] = int(counters.split("wchar:")[1].split()[0])
        if event.round in (7, 37):
            profile.enable()
        elif event.round in (9, 39):
            calls[event.round] = pstats.Stats(profile).total_calls
            profile.clear()

    watched(recording(rounds=40, keep_checkpoints="all", **changes), place.format(tmp_path / "run"), measure)
    assert 0 < written[40] - written[34] < 1.05 * (written[10] - written[4])
    if name != "url":  # where the calls depend on the clock
        assert 0 < calls[39] < 1.02 * calls[9]


# ---- unfinished runs -------------------------------------------------------------------------------------------------


def test_a_killed_run_is_read_and_resumed_whole(place, whole, tmp_path):
    killed(recording(), place, 5, outright=True)
    assert {"clients.log", "cohorts.log"} <= set(logs_in(place))
    assert any("jsonl." in name for name in logs_in(place)) == file_io.is_url(place)
    so_far = rs.Result.read(place)
    assert_same_tables(so_far, whole, last=4)
    pd.testing.assert_frame_equal(so_far.cohort(3), whole.cohort(3))
    np.testing.assert_array_equal(so_far.metrics["loss"][:5], whole.metrics["loss"][:5])

    resumed = rs.resume(place)
    assert same(resumed, whole)
    assert_same_tables(resumed, whole)
    assert logs_in(place) == []
    for name, expected in (("clients.parquet", whole.clients), ("cohorts.parquet", whole.cohort())):
        (tmp_path / name).write_bytes(file_io.folder(place).read(name))
        pd.testing.assert_frame_equal(pd.read_parquet(tmp_path / name), expected, check_exact=True)
    assert file_io.folder(place).read("metrics.jsonl").count(b"\n") == 7


def test_logs_in_pieces_are_shown_fetched_copied_and_deleted(tmp_path, whole):
    folder, url = tmp_path / "served" / "run", f"file://{tmp_path}/served/run"
    index, rows, stamps = RunIndex(f"file://{folder.parent}"), [], []

    def look(event):
        if isinstance(event, RoundDone):
            index.look()
            rows.append(index.entries["run"].log.rows)
            stamps.append(str(source_file_stamps(url).get("cohorts.parquet")))
            if event.round == 5:
                shutil.copytree(folder, tmp_path / "copy")
                pack_folder.copy(url, tmp_path / "fetched", checkpoints=False)

    watched(recording(), url, look)
    assert rows == [1, 2, 3, 4, 5, 6]
    assert len(set(stamps)) == 6
    assert logs_in(tmp_path / "fetched") == ["clients.log", "cohorts.log"]
    assert_same_tables(rs.Result.read(tmp_path / "fetched"), whole, last=4)

    folder_lock.remove_run(shutil.copytree(tmp_path / "copy", tmp_path / "deleted"))
    assert not (tmp_path / "deleted").exists()
    assert len(logs_in(tmp_path / "copy")) > 2
    assert_same_tables(rs.resume(tmp_path / "copy"), whole)
    assert logs_in(tmp_path / "copy") == []


def test_pieces_that_are_joined_during_a_read(tmp_path):
    class Ending(file_io.LocalFolder):
        def read(self, name):
            content = super().read(name)
            self.write("metrics.jsonl", "a\nb\nc\n")
            file_io.remove_later_pieces(self, "metrics.jsonl")
            return content

    (tmp_path / "metrics.jsonl").write_text("a\n")
    (tmp_path / "metrics.jsonl.000000000002").write_text("b\n")
    assert file_io.read_joined(Ending(tmp_path), "metrics.jsonl", 1) == b"\nb\nc\n"


@pytest.mark.usefixtures("moody_storage")
def test_a_table_that_was_refused_arrives_with_a_later_checkpoint(whole):
    def watch(event):
        if isinstance(event, RoundDone) and event.round == 3:
            relent()
        if isinstance(event, RoundDone) and event.round == 4:
            assert_same_tables(rs.Result.read(URL), whole, last=3)
            raise Killed

    refusals = refuse(PermissionError("no"), path=".parquet")
    with pytest.raises(Killed):
        watched(recording(), URL, watch)
    assert refusals


def test_a_log_that_outlives_the_writing_of_its_table_adds_nothing(unfinished, copied, whole):
    run = copied(unfinished)
    rs.resume(run)
    for name in logs_in(unfinished):
        shutil.copy(unfinished / name, run)
    assert_same_tables(rs.Result.read(run), whole)


@pytest.mark.parametrize("tail", ["torn", "zeros"])
def test_what_follows_the_last_checkpoint_is_dropped(unfinished, copied, whole, tail):
    """A kill leaves a part of a record, a crash of the machine anything; the checkpoint before needs neither."""
    run = copied(unfinished)
    shutil.rmtree(run / "checkpoints" / "000004")
    for name in logs_in(run):
        (run / name).write_bytes((run / name).read_bytes()[:-100] + bytes(100 * (tail == "zeros")))
    if tail == "torn":
        assert_same_tables(rs.Result.read(run), whole, last=3)
    assert_same_tables(rs.resume(run), whole)


def test_damage_to_a_log_is_reported(unfinished, copied):
    run = copied(unfinished)
    for byte in (*range(0, 32, 4), 500):  # each field of the header, and the content
        for name in logs_in(run):
            shutil.copy(unfinished / name, run)
            flip(run / name, byte, 6)
        with pytest.warns(UserWarning, match=r"clients\.parquet .*its log was changed"):
            assert read_run_folder.read_clients(run) == []
        with refused(r"cohorts\.parquet .*its log was changed"):
            read_run_folder.read_cohorts(run)
    with pytest.warns(UserWarning, match=r"clients\.parquet"), pytest.warns(UserWarning, match=r"cohorts\."):
        rs.resume(run)
    result = rs.Result.read(run)
    assert set(result.clients["round"]) == set(result.cohort()["round"]) == {5, 6}
    assert logs_in(run) == []


def test_a_log_without_its_table_is_reported(unfinished, copied):
    run = copied(unfinished)
    (run / "cohorts.parquet").unlink()
    with refused(r"cohorts\.parquet .*0 of the 3 rows"):
        read_run_folder.read_cohorts(run)


def test_the_dashboard_follows_no_link_to_a_log(unfinished, copied):
    run = copied(unfinished)
    (run / "clients.log").unlink()
    (run / "clients.log").symlink_to(unfinished / "clients.log")
    assert set(source_file_stamps(run)) == {"experiment.yaml", "cohorts.parquet"}
