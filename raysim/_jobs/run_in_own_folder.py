"""Runs with a folder of their own, such as the compared runs of a study."""

from __future__ import annotations

import contextlib
import functools
from pathlib import Path

import pandas as pd

from raysim._coordinator import job_task_context, launch
from raysim._coordinator.listeners.events import EventLog, Listeners
from raysim._coordinator.listeners.logger_listener import Loggers, flat_config_for_loggers, learning_curve
from raysim._coordinator.listeners.ray_metrics import Telemetry, name_of
from raysim._coordinator.run_driver import drive_run
from raysim._coordinator.run_folder import mark_crashed_runs, writer
from raysim._core.common.equality import values_equal
from raysim._core.files import path_fields
from raysim._core.user_code.code_digests import compute_code_record, keep_first_records
from raysim._core.user_code.yaml_code_header import python_only_components
from raysim._experiment import config
from raysim._experiment.result import run_name
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io, folder_lock, provenance, read_run_folder
from raysim._experiment.storage.manifest import STATUS
from raysim._jobs.runner import Runner
from raysim._report.events import STOP, Event
from raysim._report.headline_metric import is_personalised_run, metrics_table
from raysim._report.progress import RunProgress
from raysim._report.run_scoring import table_to_metric_rows
from raysim._report.run_tables import has_diverged
from raysim.loggers.logger import RunInfo


def run_in_folder(
    runner: Runner, simulation: Simulation, place: Path | str | None, loggers: Loggers
) -> pd.DataFrame:
    """Start a run, or resume the one in its folder, which must be of this experiment; return its metrics."""
    is_new = place is None or file_io.content(place, STATUS) is None
    if is_new:  # an interrupted run stays on the kind of device that it began on
        simulation = runner.hardware.with_device_applied(simulation)
    if runner.has_workers and not str(place).startswith("memory://"):
        return _run_on_worker(runner, simulation, place, loggers, is_new)
    if place is None or is_new:
        return launch.drive(simulation, place, group=loggers).uninterrupted().metrics
    given = simulation if _resume_needs_experiment(simulation, place) else None
    return launch.resume(place, given, group=loggers).uninterrupted().metrics


def _resume_needs_experiment(simulation: Simulation, place: Path | str) -> bool:
    """Return True if resuming needs the given experiment, because its file is incomplete or its data have moved.

    So it does if the run had other hardware, which this machine may lack, or the study had kept the loggers to itself.
    """
    text = read_run_folder.read_experiment(place)
    if python_only_components(text):
        return True
    stored = provenance.parse_experiment(text, place)
    if stored.placement != simulation.placement or not values_equal(stored.loggers, simulation.loggers):
        return True
    return path_fields.paths_in_experiment(stored) != path_fields.paths_in_experiment(
        launch.with_absolute_paths(simulation)
    )


def _run_on_worker(
    runner: Runner, simulation: Simulation, place: Path | str | None, loggers: Loggers, is_new: bool
) -> pd.DataFrame:
    """The loggers belong to this process, and get the metrics at the end."""
    simulation = launch.with_absolute_paths(simulation)
    text = provenance.experiment_text(
        simulation
    )  # only this process is sure to know where the user's code is
    absolute = place.resolve() if isinstance(place, Path) else place
    # Runs with one seed, data set and partition share their prepared data.
    affinity = simulation.seed, type(simulation.data), ascii(simulation.partition)
    name = f"the run {run_name(place, simulation)}"
    sent = simulation.replaced(loggers=())
    prints = {where: compute_code_record(code) for where, code in _user_code_by_path(sent).items()}
    try:
        train = functools.partial(_train, sent, text, prints, absolute, is_new)
        table = runner.call(train, affinity, name)
    except folder_lock.Superseded:
        raise
    except BaseException as error:
        mark_crashed_runs.mark_crashed_run_as_ended(
            place, "failed" if isinstance(error, Exception) else "stopped", "Its job has ended."
        )
        if isinstance(place, Path):  # what a failed start has left
            folder_lock.delete_failed_start(place, experiment=True)
            with contextlib.suppress(OSError):
                place.rmdir()
        raise
    if simulation.loggers:
        logged = loggers.run(
            simulation.loggers, RunInfo(run_name(place, simulation), flat_config_for_loggers(text)), place
        )
        logged.log(table_to_metric_rows(table))
        figures = learning_curve(run_name(place, simulation), table)
        logged.end("diverged" if has_diverged(table) else "finished", figures)
    return table


def _user_code_by_path(simulation: Simulation) -> dict[str, object]:
    """Return the user's code that a run's folder has fingerprints of, by its place in the experiment."""
    parts = [part for part in config.own_parts(simulation) if callable(part.thing)]
    return {part.where: part.thing if part.by_name else part.instance for part in parts}


def _train(
    simulation: Simulation, text: str, prints: dict[str, str], place: Path | str | None, is_new: bool
) -> pd.DataFrame:
    """The folder shows how far an earlier attempt has come.

    A worker records and compares the code by ``prints``, the fingerprints in the job's process. Its own would depend on
    what its earlier runs have left in the user's counters and caches.
    """
    from raysim._actors.cluster.driver_file_system import resolve_driver_path  # imports Ray

    if place is not None and job_task_context.driver:
        place = resolve_driver_path(place, job_task_context.driver)
    # Back in the job's process, earlier runs may have changed variables that a worker's checkpoints depend on.
    is_back = not (job_task_context.driver or job_task_context.pipe)
    if is_new and is_back and isinstance(place, Path) and folder_lock.is_owned_by_job_worker(place):
        folder_lock.remove_run(place)
    has_begun = place is not None and file_io.content(place, STATUS) is not None
    if place is not None and not has_begun:
        writer.write_new_run_files(place, text)
    elif place is not None and read_run_folder.read_status(place)["status"] in ("finished", "diverged"):
        return metrics_table(read_run_folder.read_metrics(place), is_personalised_run(simulation))

    def watch(event: Event) -> object:
        listeners.on_event(event)
        return STOP if job_task_context.STOPPING.is_set() else None

    given = [
        (code, prints[where]) for where, code in _user_code_by_path(simulation).items() if where in prints
    ]
    with keep_first_records(given), Listeners() as listeners:
        listeners.add(RunProgress(simulation.rounds, False))  # for its warnings
        telemetry = job_task_context.driver and Telemetry(name_of(place, simulation.name))
        outcome = drive_run(simulation, place, has_begun, EventLog(watch), telemetry)
        result = launch.make_result(simulation, place, outcome)
        listeners.on_result(result)
    if result.status == "stopped":
        raise KeyboardInterrupt
    return result.metrics
