"""Runs and studies in their loggers: every row once, whatever happens, and no effect on the run."""

import time

import pytest

import raysim as rs
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.launch import drive
from raysim._coordinator.listeners import logger_listener
from raysim._core.plugin import ConfigError
from raysim._report.run_scoring import table_to_metric_rows
from raysim.loggers import MLflow, TensorBoard, Trackio
from tests.coordinator.recording_logger import RecordingLogger
from tests.jobs.study.small import TEXT
from tests.loggers import read_back
from tests.support.experiments import digits, diverging, same, stop_after


@pytest.fixture
def runs(monkeypatch):
    """The runs that the tests' logger has recorded, without figures."""
    monkeypatch.setattr(logger_listener, "png", lambda figure: b"")
    monkeypatch.setattr(logger_listener, "WAIT", 250.0)
    RecordingLogger.runs.clear()
    RecordingLogger.released.clear()
    yield RecordingLogger.runs
    RecordingLogger.released.set()


def crash_after(patch, round):
    """Let runs fail after a round that was evaluated and is in no checkpoint."""
    finish = Coordinator.finish_round

    def failing(self, clients):
        finish(self, clients)
        if self.server.round == round:
            raise RuntimeError("power cut")

    patch.setattr(Coordinator, "finish_round", failing)


def test_a_run_is_the_same_with_a_logger_which_has_all_its_rows(runs):
    plain, logged = (
        digits(rounds=3).run(None),
        digits(rounds=3, name="x", loggers=(RecordingLogger(),)).run(None),
    )
    assert same(plain, logged)
    (run,) = runs
    assert run.rows == table_to_metric_rows(logged.metrics)
    assert (run.info.name, run.info.group, run.end) == ("x", "", ("finished", 3, ["learning_curve"]))
    assert run.info.configuration["local.optimizer.lr"] == 0.1
    assert not any(name.startswith("loggers") for name in run.info.configuration)


def test_a_run_that_diverges_or_fails_has_its_last_row_and_its_status(runs, monkeypatch):
    result = diverging(loggers=(RecordingLogger(),)).run(None)
    crash_after(monkeypatch, 2)
    with pytest.raises(RuntimeError, match="power cut"):
        digits(loggers=(RecordingLogger(),)).run(None)
    assert [row["round"] for row in runs[0].rows] == list(result.metrics["round"])
    assert runs[0].end[0] == "diverged"
    assert [row["round"] for row in runs[1].rows] == [0, 1, 2]
    assert runs[1].end == ("failed", 2, [])


@pytest.mark.slow
@pytest.mark.parametrize("where", ["open", "log", "close"])
def test_a_failing_logger_is_reported_once_and_ends_neither_the_run_nor_other_loggers(runs, where):
    events = []
    sim = digits(rounds=3, loggers=(RecordingLogger(fails=where), RecordingLogger()))
    assert drive(sim, None, watch=events.append).status == "finished"
    (warning,) = [event.text for event in events if event.kind == "warning"]
    for part in ("RecordingLogger", f"no {where}", "OSError", RecordingLogger.cure):
        assert part in warning
    assert [run.end for run in runs if not run.logger.fails] == [("finished", 3, ["learning_curve"])]


def test_a_hanging_logger_delays_no_round_and_gets_its_rows_later(runs, monkeypatch):
    monkeypatch.setattr(logger_listener, "WAIT", 0.2)
    with pytest.warns(UserWarning, match="RecordingLogger has not"):
        result = digits(rounds=3, loggers=(RecordingLogger(hangs=True),)).run(None)
    assert (result.status, len(runs)) == ("finished", 0)
    RecordingLogger.released.set()
    until = time.monotonic() + 30
    while not (runs and runs[0].end) and time.monotonic() < until:
        time.sleep(0.01)
    assert runs[0].rows == table_to_metric_rows(result.metrics)


@pytest.mark.slow
def test_a_resumed_run_continues_in_the_same_place_with_no_round_twice(tmp_path):
    loggers = (TensorBoard(str(tmp_path / "tb")), MLflow(str(tmp_path / "ml")), Trackio("resumed"))
    sim, place = digits(rounds=5, checkpoint_every=2, loggers=loggers), tmp_path / "x"
    with pytest.MonkeyPatch.context() as patch:
        crash_after(patch, 3)
        with pytest.raises(RuntimeError, match="power cut"):
            sim.run(place)
    result = rs.resume(place)
    client, runs = read_back.mlflow(tmp_path / "ml")
    pairs = read_back.history(client, runs["x"])
    assert pairs["loss"] == list(zip(result.metrics["round"], result.metrics["loss"], strict=True))
    assert runs["x"].info.status == "FINISHED"
    assert [folder.name for folder in (tmp_path / "tb").iterdir()] == ["x"]
    scalars, _ = read_back.tensorboard(tmp_path / "tb" / "x")
    assert list(scalars["loss"]) == list(range(6))

    from trackio.sqlite_storage import SQLiteStorage

    assert [row["step"] for row in SQLiteStorage.get_logs("resumed", "x") if "loss" in row] == list(range(6))


@pytest.mark.slow
def test_a_resumed_run_sends_the_rows_that_a_logger_lacks(runs, tmp_path, monkeypatch):
    sim = digits(loggers=(RecordingLogger(),))
    with monkeypatch.context() as patch:
        stop_after(patch, 2)
        sim.run(tmp_path / "logged")
        digits().run(tmp_path / "unlogged")
    monkeypatch.setattr(RecordingLogger, "last_round", 0)  # as if it had died before it wrote the others
    result = rs.resume(tmp_path / "logged")
    assert runs[1].info.id == runs[0].id
    assert runs[1].rows == table_to_metric_rows(result.metrics)[1:]
    monkeypatch.setattr(RecordingLogger, "last_round", -1)
    result = rs.resume(tmp_path / "unlogged", sim)
    assert runs[2].rows == table_to_metric_rows(result.metrics)


@pytest.mark.slow
def test_a_study_is_a_group_of_its_runs_and_continues_as_the_same_group(runs, tmp_path):
    study = rs.Study.from_yaml(TEXT, name="rates")
    study.variants = {label: s.replaced(loggers=(RecordingLogger(),)) for label, s in study.variants.items()}
    study.run(tmp_path / "s")
    group, *members = runs
    assert (group.info.name, group.end) == ("rates", ("finished", 0, ["rates"]))
    assert [run.info.name for run in members] == ["plain-0", "plain-1", "slow-0", "slow-1"]
    assert {(run.info.group, run.info.parent) for run in members} == {("rates", group.id)}
    assert members[2].info.configuration["local.optimizer.lr"] == 0.01
    assert [len(run.rows) for run in members] == [4] * 4
    study.seeds = 3
    study.run(tmp_path / "s")
    assert [(run.info.name, run.info.id) for run in runs[5:]] == [
        ("rates", group.id),
        ("plain-2", ""),
        ("slow-2", ""),
    ]


@pytest.mark.slow
def test_a_study_reports_a_failing_logger_once(runs):
    study = rs.Study.from_yaml(TEXT, name="rates")
    study.variants = {
        n: s.replaced(loggers=(RecordingLogger(fails="log"),)) for n, s in study.variants.items()
    }
    with pytest.warns(UserWarning, match="no log") as warned:
        study.run(None)
    assert len(warned) == 1
    assert len(study.runs["slow"]) == 2


def test_loggers_in_yaml():
    text = digits().to_yaml().replace("loggers: []", "loggers: [TensorBoard, {name: MLflow, uri: mlruns}]")
    assert rs.Simulation.from_yaml(text).loggers == (TensorBoard(), MLflow("mlruns"))
    with pytest.raises(ConfigError, match="TensorBoard"):
        rs.Simulation.from_yaml(text.replace("TensorBoard", "Tensorbord"))
