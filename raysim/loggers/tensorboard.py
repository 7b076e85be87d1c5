"""TensorBoard, by event files in a folder."""

from __future__ import annotations

import io
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.plugin import ConfigError
from raysim.loggers.logger import Logger, LoggerRun, Row, RunInfo, numbers

_STATUS = {"finished": "STATUS_SUCCESS", "stopped": "STATUS_UNKNOWN"}


@dataclass(frozen=True)
class TensorBoard(Logger):
    """Event files for TensorBoard: metrics, configuration (tab HParams) and figures; ``tensorboard --logdir runs``.

    TensorBoard stores numbers as float32, and no text. If a resumed run repeats rounds, TensorBoard shows their last
    metrics.

    Paper: none.

    Args:
        folder: the parent folder, in which each run gets a subfolder with its name; runs of a study or sweep are nested
            in its subfolder. A relative path starts at the current folder.
    """

    folder: str = "runs/tensorboard"

    package = "torch.utils.tensorboard"
    cure = "Free some disk space, or use another folder."

    def check(self) -> None:
        """Require a path."""
        if "://" in self.folder:
            raise ConfigError(
                f"TensorBoard.folder is {self.folder}, and event files need a disk. Use a path."
            )

    def open(self, run: RunInfo) -> LoggerRun:
        """Create a folder for the run, or add a file to the folder of a run that resumes."""
        if run.id:
            return _Events(Path(run.id), run)
        return _Events(
            _create_unique_folder(
                Path(run.parent) if run.parent else expand_user_path(self.folder).absolute(), run.name
            ),
            run,
        )


def _create_unique_folder(root: Path, name: str) -> Path:
    """Create and return a new folder: ``name``, or ``name-2`` and so on."""
    number = 1
    while True:
        path = root / (name if number == 1 else f"{name}-{number}")
        try:
            path.mkdir(parents=True)
        except FileExistsError:
            number += 1
        else:
            return path


class _Events(LoggerRun):
    def __init__(self, folder: Path, run: RunInfo) -> None:
        from torch.utils.tensorboard.summary import hparams
        from torch.utils.tensorboard.writer import SummaryWriter

        self.id = str(folder)
        self._writer = SummaryWriter(self.id, purge_step=run.round if run.id else None)
        _, begin, self._end = hparams(dict(run.configuration), {})
        self._add_summary(begin)

    def _add_summary(self, summary: Any) -> None:
        file = self._writer.file_writer
        assert file is not None, "the writer is open"
        file.add_summary(summary)

    def log(self, rows: Sequence[Row]) -> None:
        for row in rows:
            for name, value in numbers(row).items():
                self._writer.add_scalar(name, value, row["round"])
        self._writer.flush()

    def close(self, status: str, round: int, figures: Mapping[str, bytes]) -> None:
        import numpy as np
        from PIL import Image
        from tensorboard.plugins.hparams import plugin_data_pb2

        for name, png in figures.items():
            self._writer.add_image(name, np.asarray(Image.open(io.BytesIO(png))), round, dataformats="HWC")
        stored = self._end.value[0].metadata.plugin_data  # which has the status "success"
        facts = plugin_data_pb2.HParamsPluginData.FromString(stored.content)  # type: ignore[attr-defined]
        facts.session_end_info.status = _STATUS.get(status, "STATUS_FAILURE")
        stored.content = facts.SerializeToString()
        self._add_summary(self._end)
        self._writer.close()
