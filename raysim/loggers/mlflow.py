"""MLflow, on a tracking server or on this machine."""

from __future__ import annotations

import importlib.util
import io
import itertools
import os
import posixpath
import re
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.plugin import ConfigError
from raysim.loggers.logger import Logger, LoggerRun, Row, RunInfo, numbers

_PARAMETERS, _METRICS = 100, 1000  # limits of one MLflow call
_STATUS = {"finished": "FINISHED", "stopped": "KILLED"}
_SEEN = "bits_up"  # a column that every row has


@dataclass(frozen=True)
class MLflow(Logger):
    """Runs in MLflow: configuration as parameters, metrics, and figures as artifacts.

    Runs of a study or sweep are children of a run with its name. MLflow stores numbers only, no text. If a resumed run
    repeats rounds, MLflow keeps their first metrics.

    Paper: none.

    Args:
        uri: the tracking server, ``http://...``; a folder such as ``mlruns``; or, with the package mlflow instead of
            mlflow-skinny, a database such as ``sqlite:///mlflow.db``. None for MLflow's own setting, such as
            MLFLOW_TRACKING_URI.
        experiment: the MLflow experiment that the runs are added to; created if it does not exist.
    """

    uri: str | None = None
    experiment: str = "raysim"

    package = "mlflow"
    cure = "Check that its server can be reached from here (MLflow.uri) and accepts the data."

    def require(self) -> None:
        """Import MLflow and check that it can open the store."""
        super().require()
        uri = self._tracking_uri()
        database = uri.partition("://")[0].partition("+")[0] in ("sqlite", "postgresql", "mysql", "mssql")
        if database and importlib.util.find_spec("sqlalchemy") is None:
            raise ConfigError(
                f"MLflow.uri is {uri}, and mlflow-skinny does not support databases. Use a server or a folder, such "
                "as {name: MLflow, uri: mlruns}; or run: pip install mlflow"
            )
        if not uri.startswith("http"):  # a server may be slow, and is first called during the run
            self._require_tracking_store()

    def _require_tracking_store(self) -> None:
        from mlflow.exceptions import MlflowException

        try:
            self._find_experiment_id(self._client())
        except (MlflowException, OSError) as error:
            raise ConfigError(
                f"MLflow cannot open {self._tracking_uri()}: "
                f"{str(error).strip()} Set MLflow.uri to a server or to a folder "
                "that can be written."
            ) from None

    def _tracking_uri(self) -> str:
        import mlflow

        return self.uri or mlflow.get_tracking_uri()

    def _client(self) -> Any:
        from mlflow import MlflowClient

        uri = self._tracking_uri()
        if "://" not in uri or uri.startswith("file:"):
            os.environ.setdefault("MLFLOW_ALLOW_FILE_STORE", "true")  # MLflow requires this to use a folder
        if not urlsplit(uri).scheme and uri not in ("databricks", "databricks-uc"):
            # MLflow would create a folder "~", and it caches stores by their relative paths.
            uri = (expand_user_path(uri) if uri.startswith("~/") else Path(uri)).absolute().as_uri()
        return MlflowClient(tracking_uri=uri)

    def _find_experiment_id(self, client: Any) -> str | None:
        """Return the experiment's identifier, or None if it does not exist.

        Raises:
            ConfigError: the experiment was deleted, and MLflow allows no other one with its name; or the store cannot
                search for the name.
        """
        from mlflow.exceptions import MlflowException

        try:
            experiment = client.get_experiment_by_name(self.experiment)
        except MlflowException as error:
            if "'" not in self.experiment or error.error_code != "INVALID_PARAMETER_VALUE":
                raise
            other = self.experiment.replace("'", "\u2019")
            raise ConfigError(
                f"MLflow.experiment {self.experiment!r} has an apostrophe, and MLflow can neither create nor find such "
                f"an experiment in a folder ({self._tracking_uri()}). Leave it out, or use the typographic one: {other}"
            ) from None
        if experiment is not None and experiment.lifecycle_stage == "deleted":
            raise ConfigError(
                f"MLflow.experiment {self.experiment!r} is deleted in {self._tracking_uri()}. "
                "Restore it (mlflow experiments "
                f"restore --experiment-id {experiment.experiment_id}), or use another name."
            )
        return experiment.experiment_id if experiment else None

    def open(self, run: RunInfo) -> LoggerRun:
        """Begin or resume a run."""
        client = self._client()
        if run.id:
            client.update_run(run.id, status="RUNNING")
            return _Run(client, run.id)
        experiment = self._find_experiment_id(client) or client.create_experiment(self.experiment)
        tags = {"mlflow.parentRunId": run.parent} if run.parent else {}
        made = _Run(client, client.create_run(experiment, run_name=run.name, tags=tags).info.run_id)
        made.configure(run.configuration)
        return made


def _sanitise_name(name: str) -> str:
    """Return a name with only characters that MLflow accepts; it rejects a whole batch for one wrong name."""
    name = re.sub(r"[^\w/.\- :]", "_", name)[:250] or "_"
    # MLflow rejects paths such as a/../b.
    return name if posixpath.normpath(f"./{name}") == name else name.replace("/", "_")


class _Run(LoggerRun):
    def __init__(self, client: Any, id: str) -> None:
        self.id, self._client = id, client
        self._names: dict[str, str] = {}
        self._taken: set[str] = set()
        self.last_round = max((m.step for m in client.get_metric_history(id, _SEEN)), default=-1)

    def _name(self, name: str) -> str:
        """Return an allowed name that no other has: "loss<1" and "loss>1" become "loss_1" and "loss_1-2"."""
        if name not in self._names:
            first = _sanitise_name(name)
            numbered = (f"{first[:240]}-{number}" for number in itertools.count(2))
            self._names[name] = next(n for n in itertools.chain([first], numbered) if n not in self._taken)
            self._taken.add(self._names[name])
        return self._names[name]

    def configure(self, configuration: Mapping[str, Any]) -> None:
        from mlflow.entities import Param

        parameters = [Param(self._name(name), str(value)) for name, value in configuration.items()]
        for first in range(0, len(parameters), _PARAMETERS):
            self._client.log_batch(self.id, params=parameters[first : first + _PARAMETERS])

    def log(self, rows: Sequence[Row]) -> None:
        from mlflow.entities import Metric

        now = int(time.time() * 1000)
        metrics = [
            Metric(self._name(name), v, now, row["round"]) for row in rows for name, v in numbers(row).items()
        ]
        for first in range(0, len(metrics), _METRICS):
            self._client.log_batch(self.id, metrics=metrics[first : first + _METRICS])

    def close(self, status: str, round: int, figures: Mapping[str, bytes]) -> None:
        from PIL import Image

        for name, png in figures.items():
            self._client.log_image(self.id, Image.open(io.BytesIO(png)), f"figures/{name}.png")
        self._client.set_tag(self.id, "raysim.status", status)
        self._client.set_terminated(self.id, _STATUS.get(status, "FAILED"))
