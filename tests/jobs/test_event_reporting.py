"""Studies, sweeps and regimes report by the same events: to ``tell``, to a terminal, and to their folder."""

import io
import signal
import sys
import time
import warnings
from dataclasses import replace

import pytest

import raysim as rs
from raysim._core.warning_categories import WarningRecord
from raysim._experiment.storage import file_io
from raysim._jobs.event_reporting import (
    job_reporting_context,
    listen_to_jobs,
    notify,
    report_start,
    report_wait,
    report_warning,
)
from raysim._report.job_progress_data import FILE, JobProgress
from raysim._tools.submit import tuning_jobs
from tests.tuning.fakes import EXPERIMENT, laws, parabola
from tests.tuning.parts import LR, refused, tiny

pytestmark = pytest.mark.usefixtures("blank_figures")


def read_progress(folder):
    """The file is written by a thread, so this waits for the first."""
    deadline = time.monotonic() + 20
    while not file_io.content(folder, FILE) and time.monotonic() < deadline:
        time.sleep(0.01)
    return JobProgress.from_json(file_io.content(folder, FILE))


def sweep(folder, **options):
    return rs.tuning.sweep(tiny(), {LR: [0.01, 0.3, 0.1]}, folder=folder, **options)


def test_a_tuned_study_is_stopped_and_resumed(tmp_path):
    study = rs.Study("s", {"a": tiny(), "b": tiny(cohort=2)}, seeds=2, tune={"trials": 4, "recheck": 1})
    states = []

    def stop_after_a(line):
        if " a, seed 1:" in line:
            assert line.startswith("9/18  ")
            assert read_progress(tmp_path).current_state() == "running"
            signal.raise_signal(signal.SIGINT)

    with listen_to_jobs(lambda _, progress: states.append(progress)), pytest.raises(KeyboardInterrupt):
        study.run(tmp_path, tell=stop_after_a)
    phases = dict.fromkeys(each.methods[0].phase for each in states)
    assert list(phases) == ["waiting", "tuning", "rechecking", "comparing", "done"]
    assert read_progress(tmp_path).summary().startswith("9 of 18 runs, stopped")
    study.run(tmp_path)
    last = read_progress(tmp_path)
    assert last.summary().startswith("18 of 18 runs, 9 reused, finished")
    assert {row.label: row.value for row in last.methods} == pytest.approx(
        dict(study.tuning.winners()["val_loss"])
    )
    assert list(tmp_path.rglob(FILE)) == [tmp_path / FILE]


@pytest.mark.parametrize("prefix", ["", "memory:/"])
def test_a_sweep_rewrites_its_file(tmp_path, prefix):
    folder = f"{prefix}{tmp_path}"
    for options, reused in (({}, 0), ({"resume": True}, 3), ({"fresh": True}, 0)):
        sweep(folder, **options)
        progress = read_progress(folder)
        assert (progress.state, progress.ended, progress.reused) == ("finished", 3, reused)
        assert (progress.methods[0].trials, progress.methods[0].settings) == (3, "lr=0.3")
    with refused("already holds a sweep"):
        sweep(folder)
    assert read_progress(folder) == progress


def test_regimes_count_their_runs(tmp_path, monkeypatch):
    trained = laws(monkeypatch, lambda s: parabola(s.local.optimizer.lr, 0.3, 200 / s.local.batch_size))
    probe = rs.tuning.Regimes.from_yaml(EXPERIMENT, ["regimes.values=[1,4]", "regimes.seeds=1"])
    lines = []
    probe.run(lines.append, tmp_path)
    assert (lines[0][0].isdigit(), lines[0].endswith(" left")) == (True, True)
    assert read_progress(tmp_path).ended == sum(map(len, trained))
    probe.run(folder=tmp_path)
    assert read_progress(tmp_path).reused == sum(map(len, trained))


def test_only_a_jobs_own_file_is_replaced(tmp_path):
    file = tmp_path / FILE
    file.write_text('{"mine": 1}')
    with job_reporting_context("study", "s"):
        report_start(tmp_path)
    assert file.read_text() == '{"mine": 1}'
    with refused("it holds progress.json"):
        sweep(tmp_path)
    file.write_text(JobProgress("study", "killed at its start", "running", 0, 0).to_json())
    sweep(tmp_path)
    assert read_progress(tmp_path).kind == "sweep"


def test_a_job_leaves_the_file_to_a_later_one(tmp_path):
    with job_reporting_context("study", "s"):
        report_start(tmp_path)
        later = replace(read_progress(tmp_path), started=time.time() + 1)
        (tmp_path / FILE).write_text(later.to_json())
    assert read_progress(tmp_path) == later


def test_a_file_that_cannot_be_written_ends_no_job(tmp_path):
    (tmp_path / FILE).mkdir()
    assert len(rs.Study("s", {"a": tiny()}).run(tmp_path).runs["a"]) == 1


def test_the_file_has_the_error_of_a_failed_job(tmp_path):
    with pytest.raises(ZeroDivisionError):
        rs.Study("s", {"a": tiny()}).run(tmp_path, tell=lambda _: 1 / 0)
    progress = read_progress(tmp_path)
    assert (progress.state, progress.error) == ("failed", "division by zero")


def test_notices_and_warnings_come_once_by_either_way(recwarn):
    lines = []
    with job_reporting_context("study", "s", tell=lines.append):
        for _ in range(2):
            notify("a notice")
            notify("a lost run", may_recur=True)
            report_warning(WarningRecord("odd"))
            warnings.warn("odd", stacklevel=1)
    assert lines == ["a notice", "a lost run", "warning: odd", "a lost run"]
    assert not recwarn


def test_a_submitted_job_logs_a_wait_by_its_type(tmp_path):
    logged = []

    def log(kind, **facts):
        logged.append((kind, facts["progress"]))
        if len(logged) == 1:
            report_wait("no machine yet")

    text = f"{tiny().to_yaml()}\nsweep: {{over: {{{LR}: [0.1, 0.2]}}, chunk: 1}}"
    assert tuning_jobs.run(text, [], str(tmp_path), log) == "finished"
    assert logged[:3] == [("progress", "1/2 runs"), ("waiting", "1/2 runs"), ("progress", "2/2 runs")]


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_ctrl_c_leaves_a_clean_terminal(monkeypatch):
    terminal = Terminal()
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys, "stdout", terminal)

    def stop(_, progress):
        if progress.ended:
            raise KeyboardInterrupt

    with listen_to_jobs(stop), pytest.raises(KeyboardInterrupt):
        sweep(None)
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
