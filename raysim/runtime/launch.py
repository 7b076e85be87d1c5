"""Starts and resumes runs, in this process or in a coordinator actor on Ray."""

from __future__ import annotations

import contextlib
import os
import warnings
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raysim.core.interfaces import DataError
from raysim.core.placement import IN_JOB
from raysim.core.plugin import ConfigError
from raysim.engine.personal_layers import whole_model
from raysim.engine.torch_defaults import torch_defaults
from raysim.files.file_paths import absolute, matching, paths
from raysim.files.folder_names import command, expanded
from raysim.report.progress import Progress
from raysim.result import Result
from raysim.runtime.conduct import conduct
from raysim.runtime.events import EventLog, Hook, Listeners, Watch, Watcher, interruptible
from raysim.runtime.folder import run_folder
from raysim.runtime.logged_runs import Loggers, RunLogging
from raysim.runtime.outcome import Outcome
from raysim.spec.reading import read_file
from raysim.stored import origin, owner, reading, same_experiment, storage

if TYPE_CHECKING:
    from raysim.simulation import Simulation


@dataclass(frozen=True)
class Onlookers:
    """The receivers of a run's events (see ``drive``)."""

    progress: bool = False
    watch: Watch | None = None
    on_event: Watch | None = None
    group: Loggers | None = None


def run(
    experiment: Simulation | str | Path,
    folder: str | Path | None = "auto",
    *,
    overrides: Sequence[str] = (),
    progress: bool = False,
    on_event: Watch | None = None,
) -> Result:
    """Run an experiment: a Simulation, a file, or YAML.

    Args:
        experiment: the experiment. A string with several lines is read as YAML, any other string as a file path.
        folder: see ``Simulation.run``, as for ``progress`` and ``on_event``.
        overrides: changes of a file or YAML, as ``dotted.path=value``.
        progress: show a progress bar and a closing table.
        on_event: called with each event of the run.

    Returns:
        The result: metrics, final model, figures.
    """
    from raysim.simulation import Simulation

    if isinstance(experiment, Simulation):
        if overrides:
            raise ConfigError("Overrides are for files. Change a Simulation with replaced(rounds=20).")
        simulation = experiment
    elif isinstance(experiment, str) and "\n" in experiment:
        simulation = Simulation.from_yaml(experiment, list(overrides))
    else:
        simulation = read_file(expanded(experiment, "The experiment"), overrides)
    return simulation.run(folder, progress=progress, on_event=on_event)


@torch_defaults()
def drive(
    simulation: Simulation,
    folder: str | Path | None,
    *,
    progress: bool = False,
    on_ray: bool | None = None,
    watch: Watch | None = None,
    on_event: Watch | None = None,
    group: Loggers | None = None,
) -> Result:
    """Run an experiment from the start (see ``Simulation.run``).

    Args:
        simulation: the experiment.
        folder: a path or a URL; "auto" for a new folder, None to write nothing.
        progress: show a progress bar and a closing table.
        on_ray: use a coordinator actor even without client actors. None does so in a Ray job, and if the placement has
            an address.
        watch: called with each event of the run, and responsible for showing warnings.
        on_event: see ``Simulation.run``.
        group: loggers of the study that the run belongs to; None to start the run's own.
    """
    simulation, onlookers = placed(simulation), Onlookers(progress, watch, on_event, group)
    if folder is None:
        return _run(simulation, None, False, on_ray, onlookers)
    text = origin.experiment_text(simulation)
    place = run_folder.fresh(simulation.name) if folder == "auto" else storage.located(folder)
    created = folder == "auto" or (isinstance(place, Path) and not os.path.lexists(place))
    wrote = run_folder.begin(place, text)
    try:
        return _run(simulation, place, False, on_ray, onlookers)
    except BaseException:
        if isinstance(place, Path):
            if not owner.claimed(place):  # otherwise the run's process has cleaned up
                owner.withdraw(place, experiment=wrote)
            if created:
                with contextlib.suppress(OSError):  # the folder is not empty
                    place.rmdir()
        raise


def placed(simulation: Simulation) -> Simulation:
    """Return the experiment with absolute paths, or unchanged in a cluster job, which has its own folder of files."""
    return simulation if IN_JOB in os.environ else absolute(simulation)


@torch_defaults()
def resume(
    folder: str | Path,
    simulation: Simulation | None = None,
    *,
    overrides: Sequence[str] = (),
    progress: bool = False,
    on_ray: bool | None = None,
    watch: Watch | None = None,
    on_event: Watch | None = None,
    group: Loggers | None = None,
) -> Result:
    """Continue a run from its last checkpoint. The result has the same bits as without the interruption.

    Args:
        folder: the run's folder, a path or a URL.
        simulation: the experiment, if parts of it exist in Python only, or to change its rounds, stop rules or loggers.
        overrides: such changes of the experiment in the folder, as ``["rounds=200", "stop=[]"]``.
        progress: show a progress bar and a closing table.
        on_ray: see ``drive``.
        watch: see ``drive``.
        on_event: see ``Simulation.run``.
        group: see ``drive``.

    Raises:
        ConfigError: the folder holds no run, or one that has ended or began with another experiment, other data or
            another network; or the storage denies access.
        CheckpointError: the run is too damaged to continue.
    """
    place = storage.located(folder)
    status = reading.read_status_or_start(place)
    if storage.content(place, "run.json") is None:
        owner.require_begun(place)
    if overrides:
        if simulation is not None:
            raise ConfigError(
                "Give either overrides or a Simulation, not both. Change the Simulation directly."
            )
        recorded = same_experiment.experiment(place, None)
        simulation = recorded.from_yaml(origin.experiment_text(recorded), list(overrides))
    _require_unfinished(place, status, simulation)
    wanted = same_experiment.experiment(place, None if simulation is None else placed(simulation))
    if storage.is_url(place):
        storage.Storage(str(place)).check()
    try:
        return _run(wanted, place, True, on_ray, Onlookers(progress, watch, on_event, group))
    except DataError as error:
        if simulation is not None or all(map(matching, paths(wanted.data))):
            raise
        raise DataError(
            f"{error} If the data have moved, or the run began on another machine, write their new path into "
            f"{place}/experiment.yaml."
        ) from None


def _require_unfinished(place: Path | str, status: dict[str, Any], simulation: Simulation | None) -> None:
    """Refuse to continue a run that has ended.

    Args:
        place: its folder.
        status: content of its run.json.
        simulation: the experiment that the user gave, which may have more rounds or other stop rules.

    Raises:
        ConfigError: the run has ended; the message gives the reason and advice.
    """
    if status["status"] == "diverged":
        raise ConfigError(
            f"The run in {place} diverged after round {status['round']}, and would again. Start a new one with a "
            "smaller step size."
        )
    if status["status"] != "finished" or (simulation is not None and simulation.rounds > status["round"]):
        return
    if status.get("reason") and simulation is None:
        more = f" For more rounds: {command('resume', place, 'stop=[]')}"
        raise ConfigError(
            f"The run in {place} is over: {status['reason'].rstrip('.')}. There is nothing to resume."
            + (more if status.get("stop") else "")
        )
    raise ConfigError(
        f"The run in {place} has finished all its {status['round']} rounds: there is nothing to resume."
    )


def _run(
    simulation: Simulation, place: Path | str | None, again: bool, on_ray: bool | None, onlookers: Onlookers
) -> Result:
    with Listeners() as listeners:
        if simulation.loggers:
            at_once = onlookers.progress or bool(onlookers.watch)
            group, tell = onlookers.group, listeners.on_event
            listeners.add(RunLogging(simulation, place, tell, group, at_once))
        if onlookers.on_event:
            listeners.add(Hook(onlookers.on_event))
        if onlookers.watch:
            listeners.add(Watcher(onlookers.watch))
        if onlookers.progress or not onlookers.watch:
            listeners.add(Progress(simulation.rounds, onlookers.progress))
        outcome = driver_for(simulation, on_ray)(simulation, place, again, listeners.on_event)
        result = _result(simulation, place, outcome)
        listeners.on_result(result)
    return result


def _result(simulation: Simulation, place: Path | str | None, outcome: Outcome) -> Result:
    """Return the result of a run, and write its figures."""
    result = Result(
        simulation,
        outcome.status,
        outcome.rows,
        whole_model(outcome.server),
        place,
        outcome.seconds,
        module=outcome.module,
        totals=outcome.totals,
        clients=outcome.clients,
        reason=outcome.reason,
        data_notes=outcome.data_notes,
        cohorts=outcome.cohorts,
    )
    if place is not None and len(outcome.rows) > 1:
        try:
            result.save_figures()
        except OSError as error:
            warnings.warn(f"The figures cannot be written to {place}: {error}.", stacklevel=4)
    return result


def driver_for(simulation: Simulation, on_ray: bool | None) -> Callable[..., Outcome]:
    """Return the function that runs an experiment: in this process, or in a coordinator actor."""
    place = simulation.placement
    wanted = place.address is not None or IN_JOB in os.environ
    if place.actors == 0 and not (wanted if on_ray is None else on_ray):
        return in_process
    from raysim.runtime import on_ray as ray_runs  # imports Ray
    from raysim.runtime.cluster.seats import own_group

    # In a user's trial of Ray Tune, this process is the one on the cluster that has CPUs for the run.
    return in_process if place.actors == 0 and on_ray is None and own_group() else ray_runs.run


def in_process(simulation: Simulation, place: Path | str | None, again: bool, watch: Watch) -> Outcome:
    """Run or resume an experiment in this process. Ctrl-C ends it after the round in progress."""
    log = EventLog(watch)
    with interruptible(log.stop):
        return conduct(simulation, place, again, log)
