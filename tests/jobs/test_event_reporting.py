"""Studies, sweeps and regimes report by the same events: to ``tell``, to a terminal, and to their folder."""

import io
import json
import signal
import sys
import time
import warnings

import fsspec
import pytest

import raysim as rs
from tests.jobs.late_workers import Rounds
from tests.support.processes import until
from tests.tuning.parts import LR, Wary, refused, tiny, training

FILE = "progress.json"
pytestmark = pytest.mark.usefixtures("blank_figures")


def read_progress(folder):
    """The file is written by a thread, so this waits for the first."""
    files, path = fsspec.url_to_fs(f"{folder}/{FILE}")
    until(lambda: files.exists(path))
    return json.loads(files.cat(path))


def counts(folder):
    progress = read_progress(folder)
    return tuple(progress[name] for name in ("state", "ended", "total", "reused"))


def sweep(folder, **options):
    return rs.tuning.sweep(tiny(), {LR: [0.01, 0.3, 0.1]}, folder=folder, **options)


@pytest.mark.slow
def test_a_tuned_study_is_stopped_and_resumed(tmp_path):
    study = rs.Study("s", {"a": tiny(), "b": tiny(cohort=2)}, seeds=2, tune={"trials": 4, "recheck": 1})

    def stop_after_a(line):
        if " a, seed 1:" in line:
            assert line.startswith("9/18  ")
            assert read_progress(tmp_path)["state"] == "running"
            signal.raise_signal(signal.SIGINT)

    with pytest.raises(KeyboardInterrupt):
        study.run(tmp_path, tell=stop_after_a)
    assert counts(tmp_path) == ("stopped", 9, 18, 0)
    assert read_progress(tmp_path)["methods"][1]["phase"] == "waiting"
    study.run(tmp_path)
    assert counts(tmp_path) == ("finished", 18, 18, 9)
    methods = read_progress(tmp_path)["methods"]
    assert {row["phase"] for row in methods} == {"done"}
    assert {row["label"]: row["value"] for row in methods} == pytest.approx(
        dict(study.tuning.winners()["val_loss"])
    )
    assert list(tmp_path.rglob(FILE)) == [tmp_path / FILE]


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["", "memory:/"])
def test_a_sweep_rewrites_its_file(tmp_path, prefix):
    folder = f"{prefix}{tmp_path}"
    for options, reused in (({}, 0), ({"resume": True}, 3), ({"fresh": True}, 0)):
        sweep(folder, **options)
        progress = read_progress(folder)
        assert counts(folder) == ("finished", 3, 3, reused)
        assert [(row["trials"], row["settings"]) for row in progress["methods"]] == [(3, "lr=0.3")]
    with refused("already holds a sweep" if prefix else "leave one of them out"):
        sweep(folder, **({} if prefix else {"resume": True, "fresh": True}))
    assert read_progress(folder) == progress


@pytest.mark.slow
def test_regimes_count_their_runs(tmp_path):
    block = {"along": "cohort", "values": [2, 3], "over": {LR: [0.1, 0.3]}, "seeds": 1, "noise": False}
    lines = []
    rs.tuning.regimes(tiny(), budget={"rounds": 2}, folder=tmp_path, tell=lines.append, **block)
    runs = 2 * (2 + 1)  # each cohort has two trials, and a run of the better one
    assert lines[0][0].isdigit()
    assert counts(tmp_path) == ("finished", runs, runs, 0)
    rs.tuning.regimes(tiny(), budget={"rounds": 2}, folder=tmp_path, **block)
    assert counts(tmp_path) == ("finished", runs, runs, runs)


def test_only_a_jobs_own_file_is_replaced(tmp_path):
    file = tmp_path / "study" / FILE
    file.parent.mkdir()
    file.write_text('{"mine": 1}')
    rs.Study("s", {"a": tiny()}).run(file.parent)
    assert file.read_text() == '{"mine": 1}'
    file = tmp_path / "sweep" / FILE
    file.parent.mkdir()
    file.write_text('{"mine": 1}')
    with refused("it holds progress.json"):
        sweep(file.parent)
    killed = {"kind": "study", "name": "killed at its start", "state": "running", "started": 0, "updated": 0}
    file.write_text(json.dumps(killed | {"version": 1}))
    sweep(file.parent)
    assert read_progress(file.parent)["kind"] == "sweep"


def test_a_job_leaves_the_file_to_a_later_one(tmp_path):
    later = {"name": "later", "started": time.time() + 1000}
    begin_another = lambda _: (tmp_path / FILE).write_text(json.dumps(read_progress(tmp_path) | later))
    rs.Study("s", {"a": tiny()}).run(tmp_path, tell=begin_another)
    assert read_progress(tmp_path)["name"] == "later"


def test_a_file_that_cannot_be_written_ends_no_job(tmp_path):
    (tmp_path / FILE).mkdir()
    assert len(rs.Study("s", {"a": tiny()}).run(tmp_path).runs["a"]) == 1


def test_the_file_has_the_error_of_a_failed_job(tmp_path):
    with pytest.raises(ZeroDivisionError):
        rs.Study("s", {"a": tiny()}).run(tmp_path, tell=lambda _: 1 / 0)
    progress = read_progress(tmp_path)
    assert (progress["state"], progress["error"]) == ("failed", "division by zero")


@pytest.mark.slow
def test_a_warning_of_many_runs_comes_once(recwarn):
    warnings.simplefilter("always")
    rs.Study("s", {"a": training(Wary(lr=0.1))}, seeds=2).run(None)
    assert [str(each.message) for each in recwarn] == ["beware"]


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_ctrl_c_leaves_a_clean_terminal(monkeypatch):
    terminal = Terminal()
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys, "stdout", terminal)
    Rounds(monkeypatch).stops = [5]
    with pytest.raises(KeyboardInterrupt):
        rs.Study("s", {"a": tiny()}, seeds=3).run(None)
    assert sys.stdout is terminal
    end = terminal.getvalue().partition("1 of 3 runs, stopped")[2]
    assert "\x1b[?25h" in end  # shows the cursor
    assert end.count("\x1b[2K") == 3  # erases the headings, the row and the bar


def test_a_pipe_gets_plain_lines_if_it_asks(capsys):
    study = rs.Study("s", {"[/b] :x: \x1b[2J": tiny()})
    study.run(None)
    assert not capsys.readouterr().out
    study.run(None, progress=True)
    out = capsys.readouterr().out
    assert out.startswith("1/1  [/b] :x: ")
    assert "\x1b" not in out
