"""The interface of loggers: external tools, such as MLflow, that store and show runs."""

from __future__ import annotations

import importlib
import warnings
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar

from raysim._core.plugin import ConfigError, MissingMethod, Plugin

Row = Mapping[str, Any]
"""A row of metrics.jsonl: numbers by name, and ``round``. Users' probes may add text, Booleans and None."""


@dataclass(frozen=True)
class RunInfo:
    """The description of a run that a tool receives when the run begins or resumes.

    Args:
        name: the name to show.
        configuration: numbers, text, Booleans and None by dotted path.
        group: the name of the study or sweep that the run belongs to, or "".
        parent: the tool's identifier of the run that represents this study or sweep; "" for that run itself, and
            without a group.
        id: the tool's identifier of a run that resumes; "" for a new run.
        round: the round of the first row that follows.
    """

    name: str
    configuration: Mapping[str, Any] = field(default_factory=dict)
    group: str = ""
    parent: str = ""
    id: str = ""
    round: int = 0


class LoggerRun(ABC):
    """One run in a tool. All methods are called from one thread; any exception ends the logging, not the run."""

    id: str
    """The tool's identifier of the run, by which a resumed run is found."""

    last_round: int = -1
    """The last round that the tool has, up to which rows are not logged again; -1 for none."""

    @abstractmethod
    def log(self, rows: Sequence[Row]) -> None:
        """Log rows of metrics, at least one, in the order of their rounds."""

    @abstractmethod
    def close(self, status: str, round: int, figures: Mapping[str, bytes]) -> None:
        """End the run.

        Args:
            status: "finished", "stopped", "diverged" or "failed".
            round: the round of the last row.
            figures: PNG files by name, such as "learning_curve".
        """


class Logger(Plugin):
    """A tool that receives a run's configuration, metrics and figures. It does not affect the results."""

    package: ClassVar[str] = ""
    """The module that the logger needs, or ""."""
    cure: ClassVar[str] = "Check that it can be reached."
    """Advice for the warning if the logger fails."""

    def require(self) -> None:
        """Import the package before a run begins.

        Raises:
            ConfigError: the package is not installed or not set up.
        """
        if not self.package:
            return
        name = type(self).__name__
        try:
            with warnings.catch_warnings():  # from the package's own imports
                warnings.simplefilter("ignore", DeprecationWarning)
                importlib.import_module(self.package)
        except ImportError as error:
            raise ConfigError(
                f"The logger {name} needs a package that is not installed ({error}). Run: pip install "
                f"{self.package.rpartition('.')[2]}; or leave {name} out of loggers."
            ) from None

    def open(self, run: RunInfo) -> LoggerRun:
        """Begin or resume a run in the tool."""
        raise MissingMethod.of(self, "open")


def numbers(row: Row) -> dict[str, float]:
    """Return the numbers in a row, without the round, for tools that store nothing else."""
    return {
        name: float(value)
        for name, value in row.items()
        if name != "round" and isinstance(value, (bool, int, float))
    }
