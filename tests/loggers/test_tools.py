"""The real packages, offline: each has the metrics, configuration and figure of a run that used it."""

import json
import math
import sys
from pathlib import Path

import numpy as np
import pytest

import raysim as rs
from raysim._coordinator.listeners import logger_listener
from raysim._core.plugin import ConfigError
from raysim.loggers import MLflow, TensorBoard, Trackio, WandB
from raysim.loggers.logger import RunInfo
from tests.loggers import read_back
from tests.support.experiments import digits


@pytest.fixture
def rows_logged(tmp_path, monkeypatch):
    """A function that runs an experiment with a logger and returns the rows of its metrics.jsonl."""

    def run(logger):
        result = digits(loggers=(logger,), rounds=3, uplink=(rs.compressors.TopK(0.1),)).run("runs/first")
        lines = Path("runs/first/metrics.jsonl").read_text().splitlines()
        rows = [{k: v for k, v in json.loads(line).items() if k != "crc32"} for line in lines]
        assert [row["round"] for row in rows] == [0, 1, 2, 3] == list(result.metrics["round"])
        return rows

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(logger_listener, "WAIT", 250.0)  # the packages may be slow to start
    return run


def columns(rows, of=float):
    """Values by round, for every column but the round."""
    names = {name: None for row in rows for name in row if name != "round"}
    return {n: {row["round"]: of(row[n]) for row in rows if n in row} for n in names}


@pytest.mark.slow
def test_tensorboard_has_the_run(rows_logged):
    rows = rows_logged(TensorBoard("events"))
    scalars, events = read_back.tensorboard("events/first")
    assert scalars == columns(rows, np.float32)  # TensorBoard's precision
    assert events.Images("learning_curve")[0].width > 100
    values, status = read_back.hparams(events)
    assert (values["local.optimizer.lr"], values["uplink.0.name"], status) == (0.1, "TopK", 1)


@pytest.mark.slow
def test_mlflow_has_the_run(rows_logged):
    rows = rows_logged(MLflow("mlruns"))
    client, runs = read_back.mlflow("mlruns")
    run = runs["first"]
    assert {n: dict(pairs) for n, pairs in read_back.history(client, run).items()} == columns(rows)
    assert run.data.params["local.optimizer.lr"] == "0.1"
    assert run.data.params["uplink.0.name"] == "TopK"
    assert (run.info.status, run.data.tags["raysim.status"]) == ("FINISHED", "finished")
    assert [f.path for f in client.list_artifacts(run.info.run_id, "figures")] == [
        "figures/learning_curve.png"
    ]


@pytest.mark.slow
def test_wandb_has_the_run(rows_logged):
    rows = rows_logged(WandB(mode="offline"))
    sys.modules["wandb"].teardown()  # the process that W&B writes through
    (file,) = Path("wandb").glob("offline-run-*/*.wandb")
    records = list(read_back.wandb(file))
    history = [read_back.items(r.history.item) for r in records if r.WhichOneof("record_type") == "history"]
    found = [{n: v for n, v in row.items() if n[0] != "_"} | {"round": row["_step"]} for row in history]
    last = found[-1]
    assert (last.pop("status"), last["learning_curve.format"]) == ("finished", "png")
    found[-1] = {name: value for name, value in last.items() if not name.startswith("learning_curve.")}
    assert found == rows
    run = next(r.run for r in records if r.WhichOneof("record_type") == "run")
    config = read_back.items(run.config.update)
    assert (run.display_name, config["local.optimizer.lr"], config["uplink.0.name"]) == ("first", 0.1, "TopK")


@pytest.mark.slow
def test_trackio_has_the_run(rows_logged):
    from trackio.sqlite_storage import SQLiteStorage

    rows = rows_logged(Trackio())
    *found, last = SQLiteStorage.get_logs("raysim", "first")
    assert [{n: v for n, v in r.items() if n != "timestamp"} for r in found] == [
        {n: v for n, v in row.items() if n != "round"} | {"step": row["round"]} for row in rows
    ]
    assert (last["status"], last["learning_curve"]["_type"]) == ("finished", "trackio.image")
    config = SQLiteStorage.get_run_config("raysim", "first")
    assert (config["local.optimizer.lr"], config["uplink.0.name"]) == (0.1, "TopK")


@pytest.mark.slow
def test_values_that_a_tool_cannot_store_are_left_out(tmp_path):
    """Users' probes may add text, Booleans and None; a run that diverged ends with NaN; bits exceed 64-bit integers."""
    row = {"round": 2, "loss": math.nan, "bits_up": 10**20, "word": "a", "yes": True, "none": None}
    tools = {"TensorBoard": TensorBoard(str(tmp_path / "tb")), "MLflow": MLflow(str(tmp_path / "ml"))}
    for logger in (*tools.values(), Trackio("odd")):
        logger.require()
        run = logger.open(RunInfo("odd", {"none": None}))
        run.log([row])
        run.close("diverged", 2, {})
    scalars, events = read_back.tensorboard(tmp_path / "tb" / "odd")
    client, runs = read_back.mlflow(tmp_path / "ml")
    for found in (scalars, {n: dict(p) for n, p in read_back.history(client, runs["odd"]).items()}):
        assert set(found) == {"loss", "bits_up", "yes"}
        assert math.isnan(found["loss"][2])
        assert found["bits_up"][2] == pytest.approx(1e20)
    assert (read_back.hparams(events)[1], runs["odd"].info.status) == (2, "FAILED")

    from trackio.sqlite_storage import SQLiteStorage

    kept = SQLiteStorage.get_logs("odd", "odd")[0]
    assert {n: kept[n] for n in ("bits_up", "word", "yes", "none")} == {
        "bits_up": 1e20, "word": "a", "yes": True, "none": None}  # fmt: skip


def test_a_missing_package_is_reported_before_the_run_begins(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "trackio", None)
    with pytest.raises(ConfigError, match="pip install trackio"):
        digits(loggers=(Trackio(),)).run(tmp_path / "x")
    assert not (tmp_path / "x").exists()


def test_mlflow_skinny_refuses_databases(tmp_path, monkeypatch):
    import importlib.util

    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None)
    with pytest.raises(ConfigError, match="pip install mlflow"):
        MLflow(f"sqlite:///{tmp_path}/a.db").require()


@pytest.mark.slow
def test_wandb_without_a_key_is_refused(monkeypatch, tmp_path, closed_port):
    monkeypatch.setenv("WANDB_BASE_URL", f"http://127.0.0.1:{closed_port}")
    monkeypatch.delenv("WANDB_API_KEY", raising=False)
    monkeypatch.setenv("NETRC", str(tmp_path / "none"))
    with pytest.raises(ConfigError, match="wandb login"):
        WandB(mode="online").require()


@pytest.mark.slow
def test_a_run_may_begin_without_reaching_wandb(monkeypatch, closed_port):
    monkeypatch.setenv("WANDB_API_KEY", "a" * 40)
    monkeypatch.setenv("WANDB_BASE_URL", f"http://127.0.0.1:{closed_port}")
    WandB(mode="online").require()


def test_tensorboard_refuses_urls():
    with pytest.raises(ConfigError, match=r"TensorBoard\.folder"):
        TensorBoard("s3://bucket/events")


def test_two_runs_with_one_name_have_two_folders_of_events(tmp_path):
    runs = [TensorBoard(str(tmp_path)).open(RunInfo("same")) for _ in range(2)]
    for run in runs:
        run.close("finished", 0, {})
    assert [Path(run.id).name for run in runs] == ["same", "same-2"]


@pytest.mark.slow
def test_a_deleted_mlflow_experiment_is_refused_before_the_run(tmp_path, monkeypatch):
    monkeypatch.setenv("MLFLOW_ALLOW_FILE_STORE", "true")
    logger = MLflow(str(tmp_path / "mlruns"))
    client = logger._client()
    made = client.create_experiment("raysim")
    client.delete_experiment(made)
    with pytest.raises(ConfigError, match=f"MLflow.experiment .*{made}"):
        digits(loggers=(logger,), rounds=1).run(None)
    client.restore_experiment(made)
    assert digits(loggers=(logger,), rounds=1).run(None).status == "finished"


@pytest.mark.parametrize("kind", ["mlflow", "tensorboard"])
def test_metrics_with_any_name_are_stored(tmp_path, kind):
    logger = MLflow(str(tmp_path)) if kind == "mlflow" else TensorBoard(str(tmp_path))
    for name in ("price $_$", "=1+1", "<b>", "año 😀", "two\nlines", "100%"):
        run = logger.open(RunInfo(name, {"a$b": "x" * 300, "λ (x)": None, "": 1}))
        run.log([{"round": 0, "loss": 1.5, "US$ of $": 2.0, "λ (x)": 3.0, "a/b": 4.0, "bits_up": 0}])
        run.close("finished", 0, {})
        if kind == "mlflow":
            metrics = logger._client().get_run(run.id).data.metrics
            assert metrics == {"loss": 1.5, "US_ of _": 2.0, "λ _x_": 3.0, "a/b": 4.0, "bits_up": 0.0}
