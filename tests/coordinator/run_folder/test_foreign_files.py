"""Files in a run's folder: raysim overwrites and deletes its own, and never a user's."""

import json
import os
import shutil
from pathlib import Path

import pytest

import raysim as rs
from raysim._coordinator.run_folder.writer import write_new_run_files
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim._core.interfaces import DataError
from raysim._experiment.storage import folder_lock
from raysim._experiment.storage.provenance import experiment_text
from tests.coordinator.run_folder.runs import refused
from tests.support.experiments import digits, same

SMALL = digits(rounds=2, partition=rs.partitions.IID(clients=3), cohort=None)
MINE = ["args.json", "notes.tmp", "run.json.tmp", ".env", "data/x.csv", ".git/c", "figures/mine.png",
        "checkpoints/best.pt", "checkpoints/000001/mine.txt", "checkpoints/000002/notes/a.txt"]  # fmt: skip
"""A user's files that are in the way of no run."""


def content(folder):
    """All files of a folder with their bytes, and links with their targets."""
    files = {}
    for path in sorted(Path(folder).rglob("*")):
        held = os.readlink(path) if path.is_symlink() else path.read_bytes() if path.is_file() else None
        files[path.relative_to(folder).as_posix()] = held
    return files


def write_mine(folder, names=MINE):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("mine")


@pytest.mark.parametrize(
    "name",
    ["experiment.yaml", "metrics.jsonl", "run.json", "metrics.parquet", "model.json", "owner.json", "loggers.json",
     "figures/learning_curve.png", "checkpoints/000001/server.safetensors"],
)  # fmt: skip
def test_a_run_that_would_overwrite_a_users_file_is_refused(tmp_path, name):
    write_mine(tmp_path, [name])
    before = content(tmp_path)
    for place in (tmp_path, f"file://{tmp_path}"):
        with refused(name):
            SMALL.run(place)
        assert content(tmp_path) == before


def test_a_users_own_notes_are_not_those_of_a_failed_start(tmp_path):
    (tmp_path / "data_notes.json").write_text('{"notes": "mine"}')
    with refused("data_notes.json"):
        write_new_run_files(tmp_path, "rounds: 1")


@pytest.mark.slow
@pytest.mark.parametrize("place", ["{}", "file://{}"])
def test_a_run_and_a_users_files_share_a_folder(tmp_path, place):
    write_mine(tmp_path)
    mine, folder = content(tmp_path), place.format(tmp_path)
    often = SMALL.replaced(rounds=5, checkpoint_every=1)
    assert same(often.run(None), often.run(folder))
    assert same(often.run(None), rs.Result.read(folder))
    longer = often.replaced(rounds=7)
    assert same(longer.run(None), rs.resume(folder, longer))
    assert content(tmp_path).items() >= mine.items()
    assert not (tmp_path / "checkpoints/000001/manifest.json").exists()


def test_a_file_that_a_user_adds_during_the_run_remains(tmp_path):
    def watch(event):
        if isinstance(event, rs.events.RoundDone) and event.round == 1:
            write_mine(tmp_path, ["checkpoints/000002/mine.txt"])

    result = SMALL.run(tmp_path, on_event=watch)
    assert same(result, rs.Result.read(tmp_path))
    assert (tmp_path / "checkpoints" / "000002" / "mine.txt").read_text() == "mine"


def test_an_edited_copy_of_a_runs_experiment_is_a_users_file(tmp_path):
    SMALL.run(tmp_path / "a")
    (tmp_path / "b").mkdir()
    text = (tmp_path / "a" / "experiment.yaml").read_text().replace("lr: 0.1", "lr: 0.2  # mine")
    (tmp_path / "b" / "experiment.yaml").write_text(text)
    with refused(r"experiment\.yaml"):
        SMALL.run(tmp_path / "b")
    assert (tmp_path / "b" / "experiment.yaml").read_text() == text


@pytest.mark.parametrize("link", ["experiment.yaml", "owner.json", "metrics.jsonl"])
def test_links_are_not_followed(tmp_path, link):
    mine, folder = tmp_path / "mine", tmp_path / "run"
    mine.write_text("")
    folder.mkdir()
    (folder / link).symlink_to(mine)
    with refused(link):
        SMALL.run(folder)
    assert (folder / link).is_symlink()


@pytest.mark.slow
def test_folders_that_are_new_or_empty_or_links_to_them(tmp_path):
    (tmp_path / "empty").mkdir()
    (tmp_path / "empty" / ".DS_Store").touch()
    (tmp_path / "link").symlink_to(tmp_path / "empty")
    reference = SMALL.run(None)
    for folder in (tmp_path / "new" / "deep", tmp_path / "link"):
        assert same(reference, SMALL.run(folder))
    with refused("raysim resume"):
        SMALL.run(tmp_path / "empty")


def test_only_raysims_temporary_files_are_deleted(tmp_path):
    mine = ["draft.tmp", "run.json.tmp", "notes.0a1b2c3d.tmp", "checkpoints/mine.tmp", "checkpoints/1.zz.tmp"]
    ours = ["run.json.0a1b2c3d.tmp", "metrics.jsonl.00ff00ff.tmp", "checkpoints/000004.0a1b2c3d.tmp"]
    write_mine(tmp_path, mine + ours)
    link = "model.json.0a1b2c3d.tmp"  # raysim makes no links
    (tmp_path / link).symlink_to("draft.tmp")
    folder_lock.delete_stale_temp_files(tmp_path)
    assert sorted(n for n in content(tmp_path) if n != "checkpoints") == sorted([*mine, link])


def test_a_temporary_folder_in_which_another_process_still_writes(tmp_path, monkeypatch):
    def busy(path):
        raise OSError(39, "Directory not empty", str(path))

    write_mine(tmp_path, ["checkpoints/000004.0a1b2c3d.tmp/server.safetensors"])
    monkeypatch.setattr(shutil, "rmtree", busy)
    folder_lock.delete_stale_temp_files(tmp_path)


# ---- failed starts ---------------------------------------------------------------------------------------------------


def test_a_killed_start_leaves_files_that_may_be_overwritten(tmp_path):
    (tmp_path / "experiment.yaml").write_text("# raysim 0.1, torch 2, Python 3\nrounds: 5\n")
    (tmp_path / "owner.json").write_text(json.dumps({"token": "ab", "host": "h", "pid": 1}))
    (tmp_path / "metrics.jsonl").write_text("")
    (tmp_path / "run.json.0a1b2c3d.tmp").write_text("{")
    (tmp_path / "checkpoints" / "000002.0a1b2c3d.tmp").mkdir(parents=True)
    assert same(SMALL.run(None), SMALL.run(tmp_path))


def test_a_failed_start_leaves_no_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    without_data = SMALL.replaced(data=rs.data.Npz("nowhere.npz"))
    for folder in ("auto", "new"):
        with pytest.raises(DataError):
            without_data.run(folder)
    assert content(tmp_path) == {"runs": None}


def test_a_failed_start_leaves_a_users_folder_as_it_was(tmp_path):
    write_mine(tmp_path)
    before = content(tmp_path)
    with pytest.raises(DataError):
        SMALL.replaced(data=rs.data.Npz("nowhere.npz")).run(tmp_path)
    assert content(tmp_path) == before


@pytest.mark.slow
@pytest.mark.parametrize("error", [DataError("gone"), KeyboardInterrupt()])
def test_a_failed_start_leaves_a_copied_experiment(tmp_path, monkeypatch, error):
    SMALL.run(tmp_path / "a")
    (tmp_path / "b").mkdir()
    shutil.copy(tmp_path / "a" / "experiment.yaml", tmp_path / "b")
    before = content(tmp_path / "b")

    def load(self):
        raise error

    with monkeypatch.context() as patch:
        patch.setattr(rs.data.Digits, "load", load)
        with pytest.raises(type(error)):
            SMALL.run(tmp_path / "b")
    assert content(tmp_path / "b") == before
    assert SMALL.run(tmp_path / "b").status == "finished"


def test_a_failed_start_leaves_the_files_of_another_process(tmp_path, monkeypatch):
    """Two starts in one folder: the first fails while the second prepares."""
    other = json.dumps({"token": "another's", "host": "h", "pid": 1})

    def load(self):
        (tmp_path / "owner.json").write_text(other)
        raise ZeroDivisionError

    monkeypatch.setattr(rs.data.Digits, "load", load)
    with pytest.raises(ZeroDivisionError):
        SMALL.run(tmp_path)
    assert sorted(content(tmp_path)) == ["experiment.yaml", "owner.json"]


@pytest.mark.slow
def test_a_run_that_fails_says_so_in_its_folder_and_resumes(tmp_path, monkeypatch):
    real = LocalWorkerGroup.exchange

    def exchange(self, exchange):
        if exchange.plan.round == 1:
            raise ZeroDivisionError("mine")
        return real(self, exchange)

    with monkeypatch.context() as patch:
        patch.setattr(LocalWorkerGroup, "exchange", exchange)
        with pytest.raises(ZeroDivisionError):
            SMALL.run(tmp_path / "run")
    facts = json.loads((tmp_path / "run" / "run.json").read_text())
    assert (facts["status"], facts["round"], facts["error"]) == ("failed", 1, "mine (ZeroDivisionError)")
    assert same(SMALL.run(None), rs.resume(tmp_path / "run"))
    assert json.loads((tmp_path / "run" / "run.json").read_text())["status"] == "finished"


@pytest.mark.parametrize(
    "files",
    [{"experiment.yaml": "rounds: 2"}, {"experiment.yaml": "OURS", "metrics.jsonl": "mine", "a.png": "mine"}],
)
def test_nothing_is_resumed_without_a_run(tmp_path, files):
    text = "# raysim 0.1, torch 2, Python 3\n" + SMALL.to_yaml()
    for name, mine in files.items():
        (tmp_path / name).write_text(mine.replace("OURS", text))
    before = content(tmp_path)
    with refused(r"run\.json"):
        rs.resume(tmp_path)
    assert content(tmp_path) == before


# ---- studies ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_study_overwrites_no_users_file(tmp_path):
    write_mine(tmp_path, ["b-0/experiment.yaml"])
    study = rs.Study("s", {"a": SMALL, "b": SMALL})
    with refused(r"experiment\.yaml"):
        study.run(tmp_path)
    assert set(content(tmp_path)) == {"b-0", "b-0/experiment.yaml"}  # the first variant has not begun either
    (tmp_path / "b-0" / "experiment.yaml").rename(tmp_path / "experiment.yaml")
    study.run(tmp_path)
    assert (tmp_path / "experiment.yaml").read_text() == "mine"


@pytest.mark.slow
def test_a_study_that_was_killed_during_a_start_continues(tmp_path):
    write_new_run_files(tmp_path / "a-0", experiment_text(SMALL))
    study = rs.Study("s", {"a": SMALL, "b": SMALL}).run(tmp_path)
    assert [len(tables) for tables in study.runs.values()] == [1, 1]


@pytest.mark.slow
def test_notes_and_other_runs_may_lie_beside_a_studys_runs(tmp_path):
    rs.Study("s", {"a": SMALL}).run(tmp_path)
    write_mine(tmp_path, ["notes.txt"])
    assert len(rs.Study("s", {"a": SMALL, "b": SMALL}).run(tmp_path).runs) == 2
    (tmp_path / "notes.txt").unlink()
    rs.Study("t", {"c": SMALL}).run(tmp_path)


@pytest.mark.slow
def test_fresh_deletes_a_run_but_no_users_file(tmp_path):
    study = rs.Study("s", {"a": SMALL})
    study.run(tmp_path)
    mine = ("notes.txt", "figures/mine.png", "checkpoints/mine.txt", "checkpoints/000002/mine.txt")
    write_mine(tmp_path / "a-0", mine)
    study.run(tmp_path, fresh=True)
    assert all((tmp_path / "a-0" / name).read_text() == "mine" for name in mine)
    assert same(SMALL.run(None), rs.Result.read(tmp_path / "a-0"))
