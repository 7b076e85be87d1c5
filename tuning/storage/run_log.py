"""The one store of runs that have no folder of their own: the trials of sweeps, studies, regimes and papers."""

from __future__ import annotations

import os
import warnings
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import InfrastructureWarning
from raysim._experiment.storage import file_io
from raysim._experiment.storage.manifest import Damaged

from .run_records import Run, read, run_to_json_line

LOG = "trials.jsonl"


@dataclass(frozen=True)
class RunLog:
    """A file with a line for each run, which has the record of its experiment, its seed and its metrics.

    Args:
        folder: the file's. Only one on this machine can be written to.
        shown: the folder's name in messages.
    """

    folder: Path | str
    shown: Path | str

    def read_lines(self) -> list[str]:
        """Return the lines that are complete."""
        try:
            content = file_io.folder(self.folder).read(LOG) or b""
        except OSError as error:
            raise ConfigError(f"{self.shown}/{LOG} cannot be read: {error}.") from None
        return content.decode(errors="replace").split("\n")[:-1]

    def read(self) -> Iterator[tuple[int, Run, str | None]]:
        """Yield each run between the number of its line and the digest of its sweep; warn of damaged lines."""
        for number, line in enumerate(self.read_lines(), 1):
            try:
                yield number, *read(line)
            except Damaged as error:
                warnings.warn(
                    f"Line {number} of {self.shown}/{LOG} is damaged, so its run will be repeated ({error}).",
                    InfrastructureWarning,
                    stacklevel=2,
                )

    def append(self, runs: Iterable[Run], sweep: str = "") -> None:
        """Append all runs or none. Half a line would also spoil the next, if the disk has room again by then."""
        path = Path(self.folder, LOG)
        path.touch()
        size = path.stat().st_size
        try:
            with open(path, "a", encoding="utf-8") as file:
                file.write("".join(f"{run_to_json_line(run, sweep)}\n" for run in runs))
                file.flush()
                os.fsync(file.fileno())
        except OSError:
            os.truncate(path, size)
            raise

    def drop_partial_line(self) -> None:
        """Remove an incomplete last line, which a crash may leave."""
        path = Path(self.folder, LOG)
        content = path.read_bytes() if path.exists() else b""
        if content and not content.endswith(b"\n"):
            os.truncate(path, content.rfind(b"\n") + 1)
