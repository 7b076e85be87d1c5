"""The attributes of a ``Result`` that reports read, as a protocol, because ``Result`` itself imports this package."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from raysim._exchange.experiment_protocol import Experiment

if TYPE_CHECKING:
    import pandas as pd


class EndedRun(Protocol):
    """How a run ended, and what it measured."""

    @property
    def status(self) -> str:
        """The word "finished", "diverged" or "stopped"."""
        ...

    @property
    def reason(self) -> str:
        """Why the run ended before its last round; "" if it did not."""
        ...

    @property
    def metrics(self) -> pd.DataFrame:
        """A row for each evaluated round."""
        ...

    @property
    def totals(self) -> dict[str, float]:
        """Rounds, bits and client updates of the whole run."""
        ...

    @property
    def seconds(self) -> float:
        """Wall time spent in rounds."""
        ...

    @property
    def folder(self) -> Path | str | None:
        """The run's folder; None if it has none."""
        ...

    @property
    def simulation(self) -> Experiment:
        """The experiment."""
        ...

    @property
    def label(self) -> str:
        """Name of the run in figures and tables."""
        ...
