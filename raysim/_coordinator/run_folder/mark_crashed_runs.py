"""Corrects run.json after the process that wrote a run's folder has died."""

from __future__ import annotations

import contextlib
from pathlib import Path

from raysim._core.plugin import ConfigError
from raysim._experiment.storage import checkpoint, file_io, manifest, read_run_folder

TOTALS = ("seconds", "client_updates", "bits_up", "bits_down")


def mark_crashed_run_as_ended(place: Path | str | None, status: str, error: str) -> None:
    """If run.json says that the run is running, write that it has ended at its last checkpoint.

    Args:
        place: the run's folder; None if it has none.
        status: "stopped" or "failed".
        error: what has happened.
    """
    if place is None:
        return
    with contextlib.suppress(OSError, ConfigError, manifest.CheckpointError):  # the loss is the error to show
        facts = read_run_folder.read_status(place)
        if facts["status"] != "running":
            return
        last = next(checkpoint.iter_checkpoint_manifests(place), {})
        facts |= {name: last.get("tally", {}).get(name, 0) for name in TOTALS}
        facts |= {"status": status, "round": last.get("round", 0), "error": error}
        file_io.folder(place).write(manifest.STATUS, manifest.run_status_json(facts))
