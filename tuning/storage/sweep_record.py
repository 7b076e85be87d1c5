"""What only a sweep's experiment and search can tell about its runs, kept so that a reader needs neither."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from raysim._experiment.storage import file_io

from .run_records import Run
from .sweep_folder import RECORD, sweep_text_digest


@dataclass(frozen=True)
class SweepRecord:
    """The content of sweep_record.json.

    Args:
        runs: the ``digest_runs`` of the runs that it describes.
        total: the number of runs in the whole sweep.
        notes: the sentences that qualify the best configuration.
        switched_off: the one among them on a part of the method that is switched off, or "".
        stop_reasons: by ``run_report_paths``, the stop rule that ended each run; None without stop rules.
    """

    runs: str
    total: int
    notes: tuple[str, ...]
    switched_off: str
    stop_reasons: dict[str, str] | None

    def to_json(self) -> bytes:
        """Return the content of the file."""
        return _RECORD.dump_json(self, indent=1)


_RECORD = TypeAdapter(SweepRecord)


def read_sweep_record(place: Path | str, runs: Iterable[Run]) -> SweepRecord | None:
    """Return the record in a sweep's folder; None if it is missing or damaged, or describes other runs."""
    with contextlib.suppress(ValidationError):
        record = _RECORD.validate_json(file_io.content(place, RECORD) or b"")
        if record.runs == digest_runs(runs):
            return record
    return None


def digest_runs(runs: Iterable[Run]) -> str:
    """Return a digest that changes when a run is added, renumbered or repeated."""
    return sweep_text_digest(repr(sorted((run.trial, int(run.seed), float(run.seconds)) for run in runs)))
