"""Names that users choose reach each tool as they are, or a message names the cause."""

import io
import sys
from pathlib import Path

import pytest
from PIL import Image

from raysim._core.plugin import ConfigError
from raysim.loggers import MLflow, TensorBoard, Trackio, WandB
from raysim.loggers.logger import RunInfo
from tests.loggers import read_back

NAMES = ["Bob's", 'say "año" 😀', "lr/0.1", "100% a\\b", "007"]


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MLFLOW_ALLOW_FILE_STORE", "true")


def logged(logger, name, **metrics):
    logger.require()
    run = logger.open(RunInfo(name, {"note": name}))
    run.log([{"round": 0, "loss": 1.5, **metrics}])
    png = io.BytesIO()
    Image.new("RGB", (4, 4)).save(png, "png")
    run.close("finished", 0, {"curve": png.getvalue()})


@pytest.mark.parametrize("name", NAMES)
def test_tensorboard(name):
    logged(TensorBoard(name), name)
    scalars, events = read_back.tensorboard(Path(name, name))
    assert (scalars, read_back.hparams(events)[0]) == ({"loss": {0: 1.5}}, {"note": name})


@pytest.mark.slow
@pytest.mark.parametrize("name", NAMES)
def test_mlflow(name):
    experiment = name.replace("'", "\u2019")
    logged(MLflow(name, experiment), name)
    run = read_back.mlflow(Path(name).absolute(), experiment)[1][name]
    assert len(list(Path(name).rglob("curve.png"))) == 1
    assert (run.data.metrics, run.data.params) == ({"loss": 1.5}, {"note": name})


@pytest.mark.parametrize("name", NAMES[:3])
def test_trackio(name):
    from trackio.sqlite_storage import SQLiteStorage

    logged(Trackio(name), name)
    assert SQLiteStorage.get_logs(name, name)[0]["loss"] == 1.5
    assert SQLiteStorage.get_run_config(name, name)["note"] == name


@pytest.mark.slow
def test_wandb():
    if "wandb" in sys.modules:  # old versions keep the folder of an earlier test
        sys.modules["wandb"].teardown()
    for name in NAMES[1:3]:
        logged(WandB("Bob's año", mode="offline"), name)
    sys.modules["wandb"].teardown()  # the process that W&B writes through
    records = [
        record for file in Path("wandb").glob("offline-run-*/*.wandb") for record in read_back.wandb(file)
    ]
    runs = {(r.run.project, r.run.display_name) for r in records if r.WhichOneof("record_type") == "run"}
    assert runs == {("Bob's año", name) for name in NAMES[1:3]}


def test_what_mlflow_cannot_store_is_refused_before_the_run():
    with pytest.raises(ConfigError, match=r"MLflow\.experiment .* has an apostrophe"):
        MLflow("mlruns", "Bob's").require()
    Path("file").write_text("")
    for uri in ("file/mlruns", "sqllite:///mlflow.db"):
        with pytest.raises(ConfigError, match=f"MLflow cannot open {uri}"):
            MLflow(uri).require()


def test_mlflow_keeps_metrics_apart_whose_names_it_cannot_store():
    logged(MLflow("mlruns"), "run", **{"loss<1": 0.25, "loss>1": 0.75})
    assert read_back.mlflow(Path("mlruns").absolute())[1]["run"].data.metrics == {
        "loss": 1.5,
        "loss_1": 0.25,
        "loss_1-2": 0.75,
    }


def test_a_folder_of_mlflow_may_be_in_the_home_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    logged(MLflow("~/mlruns"), "run")
    assert list(read_back.mlflow(tmp_path / "home" / "mlruns")[1]) == ["run"]
    assert not Path("~").exists()
