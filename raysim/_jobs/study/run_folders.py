"""Folders of a study's runs, on disk or behind a URL."""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Any

import pandas as pd

from raysim._coordinator.listeners.logger_listener import Loggers
from raysim._coordinator.replay.digests import KEY
from raysim._coordinator.replay.judging import StaleRuns, StoredRun
from raysim._coordinator.run_folder import resume_checks
from raysim._core.files.check_folder_names import command
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import ReproducibilityWarning
from raysim._experiment import config
from raysim._experiment.config.diff_experiments import CodeChange
from raysim._experiment.simulation import Simulation
from raysim._experiment.stop_rules import written
from raysim._experiment.storage import (
    checkpoint,
    file_io,
    folder_lock,
    provenance,
    read_run_folder,
    refuse_changed_experiment,
    result_matching,
)
from raysim._experiment.storage.effects_of_field_changes import Effect
from raysim._experiment.storage.folder_lock import gone
from raysim._experiment.storage.recorded_metrics import with_recorded_metrics
from raysim._jobs import stored_runs
from raysim._jobs.run_in_own_folder import run_in_folder
from raysim._jobs.runner import Runner
from raysim._jobs.study import added_metrics
from raysim._report.headline_metric import is_personalised_run, metrics_table

ENDED = ("finished", "diverged")
TUNING = "tuning"
"""The sub-folder with the sweep of a tuned study."""
PlannedRun = tuple[str, str, Simulation]
"""A label, the name of the run's folder, and the experiment."""
_CURE = (
    "Remove that folder to run this variant again, use --fresh (in Python fresh=True) to run all of them again, or "
    "another folder to keep both."
)


def study_root(folder: str | Path | None, name: str) -> Path | str | None:
    """Return the folder of a study with this name: "auto" is ``runs/<name>``, and None is no folder."""
    if folder is None:
        return None
    if folder == "auto":
        return Path("runs") / name
    return file_io.normalise_path_or_url(folder)


def run_folder_in_study(root: Path | str, name: str) -> Path | str:
    """Return a run's folder inside its study's folder."""
    return root / name if isinstance(root, Path) else f"{root}/{name}"


def has_run(place: Path | str) -> bool:
    """Return whether a folder holds a run."""
    return file_io.text(place, "run.json") is not None


def state(place: Path | str) -> str:
    """Return the status of a run, even if it has not started or its process has died."""
    if not has_run(place):
        return "not begun"
    status = read_run_folder.read_status(place)["status"]
    return "running, but its process has died" if status == "running" and gone(place) else status


def require_no_foreign_files(root: Path | str, places: list[Path | str]) -> None:
    """Refuse a study's folder with other files in the folders of its runs, before the first run starts."""
    if file_io.is_url(root):
        return
    new = [place for place in places if not has_run(place)]
    if len(new) == len(places):  # notes and figures may be added later
        folder_lock.require_safe_root_folder(root)
    for place in new:  # a killed start may have left its experiment, which the run itself compares
        text = file_io.text(place, "experiment.yaml") or ""
        folder_lock.require_no_file_conflicts(place, text if text.startswith("# raysim ") else "")


def device_of_stored_runs(places: Iterable[Path | str]) -> str:
    """Return the kind of device that the first of some runs has trained on; "" if none has."""
    return next(filter(None, (_last_manifest(place).get("device") for place in places)), "")


def folder_holds_experiment(place: Path | str, simulation: Simulation) -> bool:
    """Return whether a folder holds a run of this experiment, perhaps with other metrics, code or copies of files."""
    if not has_run(place):
        return False
    text, simulation = _read_experiment(place, simulation), as_begun(simulation, place)
    if not result_matching.changed_fields(text, simulation, place, ignore=Effect.CODE):
        return True
    try:
        refuse_changed_experiment.require_same_experiment(text, simulation, place, Effect.CODE)
        resume_checks.require_unchanged_data_files(place, simulation)
    except ConfigError:
        return False
    return True


def as_begun(simulation: Simulation, place: Path | str) -> Simulation:
    """Return an experiment with the metrics that the run in a folder began with, since they change no training."""
    return with_recorded_metrics(simulation, _read_experiment(place, simulation), place)


def _read_experiment(place: Path | str, simulation: Simulation) -> str:
    text = read_run_folder.read_experiment(place)
    if not any(config.own_parts(simulation)):
        return text
    began = refuse_changed_experiment.read_run_start_record(place)
    return refuse_changed_experiment.in_todays_names(text, began, simulation)


def find_code_changes(place: Path | str, simulation: Simulation) -> list[CodeChange]:
    """Return how the user's code differs from its record in a run's folder."""
    return refuse_changed_experiment.find_code_changes(place, as_begun(simulation, place))


def lacks_metrics(place: Path | str, simulation: Simulation, curves: Collection[str] | None) -> bool:
    """Return whether a folder's run began without a metric that its final model cannot make up for.

    Args:
        place: the folder.
        simulation: today's experiment.
        curves: the columns of which final values are not enough; None for all.
    """
    with contextlib.suppress(ConfigError):  # damage is reported when the run is read
        if has_run(place) and (added := added_metrics.list_added(simulation, as_begun(simulation, place))):
            is_model_gone = state(place) == "finished" and checkpoint.last_round(place) is None
            return curves is None or is_model_gone or any(name in each for name in added for each in curves)
    return False


def read_ended_run(simulation: Simulation, place: Path | str) -> pd.DataFrame:
    """Return the metrics of a finished run, with a warning if its data or its code have changed."""
    require_same_experiment(simulation, place)
    stored_runs.warn_of_unchecked_code(find_code_changes(place, simulation))
    try:
        resume_checks.require_unchanged_data_files(place, simulation)
    except ConfigError:
        warnings.warn(
            "The data files have changed since the study ran. For new results, run it with fresh=True.",
            ReproducibilityWarning,
            stacklevel=3,
        )
    return _read_metrics(simulation, place)


def _read_metrics(simulation: Simulation, place: Path | str) -> pd.DataFrame:
    table = metrics_table(read_run_folder.read_metrics(place), is_personalised_run(simulation))
    if state(place) == "finished" and added_metrics.list_added(simulation, as_begun(simulation, place)):
        return added_metrics.with_final_values(table, added_metrics.measure(simulation, place, table, _CURE))
    return table


def require_fitting_runs(runs: Iterable[tuple[Simulation, Path | str]]) -> None:
    """Refuse finished runs, unless today's experiments, data and code would give them."""
    stored = []
    for simulation, place in runs:
        require_same_experiment(simulation, place)
        has_own_data = any(part.where.startswith(provenance.READERS) for part in config.own_parts(simulation))
        try:
            resume_checks.require_unchanged_data_files(place, simulation, has_own_data and not stored)
        except ConfigError as error:
            raise ConfigError(
                f"{error} To read the finished runs, use --ended (in Python Study.read). {_CURE}"
            ) from None
        stored.append(_describe_stored_run(as_begun(simulation, place), place))
    stored_runs.require_fit(stored, _CURE)


def _describe_stored_run(simulation: Simulation, place: Path | str) -> StoredRun:
    status = read_run_folder.read_status(place)
    origin = status.get("origin", {})
    return StoredRun(
        name=f"the run in {place}",
        build=lambda: simulation,
        rows=read_run_folder.read_metrics(place),
        digests=status.get(KEY),
        seconds=status.get("seconds", 0.0) * max(1, simulation.placement.actors),
        device="cpu" if origin.get("machine", {}).get("gpu", "none") == "none" else "cuda",
        changes=refuse_changed_experiment.find_code_changes(place, simulation),
    )


def _last_manifest(place: Path | str) -> dict[str, Any]:
    try:
        return next(checkpoint.iter_checkpoint_manifests(place), {}) if state(place) in ENDED else {}
    except ConfigError:  # damage is reported when the run is read
        return {}


def metrics(
    simulation: Simulation,
    place: Path | str | None,
    loggers: Loggers,
    runner: Runner,
) -> pd.DataFrame:
    """Return the metrics of a run: read them after ``require_fitting_runs``, or else resume or start it."""
    if place is None or not has_run(place):
        return run_in_folder(runner, simulation, place, loggers)
    if state(place) not in ENDED:
        require_same_experiment(simulation, place)
        run_in_folder(runner, as_begun(simulation, place), place, loggers)
    return _read_metrics(simulation, place)


def require_reusable_run(simulation: Simulation, place: Path | str) -> None:
    """Refuse a stored run of another experiment, or one that a job of its own may be running."""
    if state(place) not in (*ENDED, "not begun"):  # those that have ended are read first
        require_same_experiment(simulation, place)
    if isinstance(place, str) and state(place) == "running" and not folder_lock.is_owned_by_job_worker(place):
        raise ConfigError(
            f"{place} is running or was interrupted. If a cluster runs it, compare the finished runs with --ended; "
            f"otherwise resume it first: {command('resume', place)}"
        )


def require_same_experiment(simulation: Simulation, place: Path | str) -> None:
    """Refuse a folder with a run of another experiment; its placement does not matter, and replay judges its code."""
    try:
        simulation = as_begun(simulation, place)
        refuse_changed_experiment.require_same_experiment(
            read_run_folder.read_experiment(place), simulation, place, Effect.CODE
        )
        refuse_changed_experiment.require_unchanged(
            place, simulation, ignore=Effect.CODE
        )  # nor corrected since
    except ConfigError as error:
        raise StaleRuns(str(error), _CURE) from None
    rules = written(simulation.stop)
    if read_run_folder.read_status_or_start(place).get("stop", rules) != rules:
        raise ConfigError(
            f"The run in {place} was resumed with other stop rules than those of this study. {_CURE}"
        )
