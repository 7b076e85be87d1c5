"""Weights & Biases, and Trackio, which has the same interface and stores runs on this machine."""

from __future__ import annotations

import io
import os
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, redirect_stdout
from contextvars import Context
from dataclasses import dataclass
from typing import Any, Literal

from raysim._core.plugin import ConfigError
from raysim.loggers.logger import Logger, LoggerRun, Row, RunInfo

_SECONDS = 25  # seconds to wait for W&B; less than a run waits for its loggers
_LARGEST = 2**63 - 1  # largest integer that both accept


@dataclass(frozen=True)
class WandB(Logger):
    """Runs in Weights & Biases; those of a study or sweep are a group.

    If a resumed run repeats rounds, W&B keeps their first metrics.

    Paper: none.

    Args:
        project: the W&B project that the runs are added to.
        entity: the user or team that owns the project; None for yourself.
        mode: "offline" writes into the folder ``wandb``, for ``wandb sync`` later; None for W&B's own setting, such as
            WANDB_MODE.
    """

    project: str = "raysim"
    entity: str | None = None
    mode: Literal["online", "offline"] | None = None

    package = "wandb"
    cure = "Check that W&B can be reached from here, or set mode: offline."

    def require(self) -> None:
        """Import W&B and check that there is an API key; otherwise it would ask for one during the run."""
        super().require()
        import wandb

        online = (self.mode or os.environ.get("WANDB_MODE", "online")) == "online"
        if online and not wandb.login(prompt=False, verify=False):
            raise ConfigError(
                "W&B has no API key on this machine. Run: wandb login; or store its runs here with {name: WandB, "
                "mode: offline}."
            )

    def open(self, run: RunInfo) -> LoggerRun:
        """Begin or resume a run, without changing the user's own current run."""
        import wandb

        settings = wandb.Settings(
            console="off", silent=True, reinit="create_new", x_disable_stats=True, init_timeout=_SECONDS
        )
        begun = wandb.init(
            project=self.project,
            entity=self.entity,
            mode=self.mode,
            name=run.name,
            group=run.group or None,
            id=run.id or None,
            resume="allow",
            config=dict(run.configuration),
            settings=settings,
        )
        opened = _Run(begun, wandb.Image, begun.id)
        opened.last_round = begun.step - 1
        return opened


@dataclass(frozen=True)
class Trackio(Logger):
    """Runs in Trackio, on this machine; those of a study or sweep are a group. ``trackio show`` opens them.

    If a resumed run repeats rounds, Trackio keeps their first metrics.

    Paper: none.

    Args:
        project: the Trackio project that the runs are added to.
    """

    project: str = "raysim"

    package = "trackio"
    cure = "Check that its folder (TRACKIO_DIR) can be written."

    def open(self, run: RunInfo) -> LoggerRun:
        """Begin or resume a run, which Trackio finds by its name."""
        import trackio
        from trackio.sqlite_storage import SQLiteStorage

        with _suppress_stdout():
            begun = Context().run(  # which has no current run that Trackio would end
                trackio.init,
                project=self.project,
                name=run.name,
                group=run.group or None,
                resume="must" if run.id else "never",
                config=dict(run.configuration),
                embed=False,
                auto_log_gpu=False,
                auto_log_cpu=False,
            )
        if run.id not in ("", begun.id):
            raise RuntimeError(f"the project {self.project} now has another run {run.name}")
        opened = _Run(begun, trackio.Image, begun.id)
        last = SQLiteStorage.get_max_step_for_run(self.project, run.name, begun.id) if run.id else None
        opened.last_round = -1 if last is None else last
        return opened


class _Run(LoggerRun):
    """A run in W&B or Trackio.

    Args:
        run: the result of the package's ``init``.
        image: the package's image class.
        id: the run's identifier.
    """

    def __init__(self, run: Any, image: Any, id: str) -> None:
        import matplotlib.figure  # noqa: F401  # Trackio uses it, and loses metrics while another thread imports it

        self.id, self._run, self._image = id, run, image

    def log(self, rows: Sequence[Row]) -> None:
        for row in rows:
            self._run.log({n: _as_loggable(v) for n, v in row.items() if n != "round"}, step=row["round"])

    def close(self, status: str, round: int, figures: Mapping[str, bytes]) -> None:
        from PIL import Image

        pictures = {name: self._image(Image.open(io.BytesIO(png))) for name, png in figures.items()}
        self._run.log({"status": status, **pictures}, step=round)
        with _suppress_stdout():
            self._run.finish()


class _Others(io.TextIOBase):
    """The standard output for all threads but this one."""

    def __init__(self, file: Any) -> None:
        self._file, self._thread = file, threading.get_ident()

    def write(self, text: str) -> int:
        return len(text) if threading.get_ident() == self._thread else self._file.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)


def _suppress_stdout() -> AbstractContextManager[Any]:
    """Return a context in which Trackio prints nothing; it would add several lines for each run."""
    return redirect_stdout(_Others(sys.stdout))


def _as_loggable(value: Any) -> Any:
    """Return a value that W&B and Trackio accept: integers beyond 64 bits (traffic of long runs) become floats."""
    return float(value) if isinstance(value, int) and abs(value) > _LARGEST else value
