"""Makes the runs of a study: one after the other, or side by side on several GPUs."""

from __future__ import annotations

import functools
import warnings
from collections.abc import Callable, Generator, Sequence
from pathlib import Path
from typing import NamedTuple

import pandas as pd

from raysim.core.plugin import ConfigError
from raysim.loggers.logger import RunInfo
from raysim.report.events import STOP, Event, Warned
from raysim.report.tables import has_diverged
from raysim.result import run_name
from raysim.runtime.folder import resuming
from raysim.runtime.job_hardware import ManyRuns, choose_hardware
from raysim.runtime.listeners.events import Watch
from raysim.runtime.listeners.logged_runs import Loggers, configuration
from raysim.runtime.processes import AS_PLACED, Hardware, on_workers, processes
from raysim.simulation import Simulation
from raysim.stored import origin
from raysim.study import run_folders

Tell = Callable[[str], object]


class StudyRun(NamedTuple):
    """A variant with one seed, and its folder; None if the study has none."""

    label: str
    simulation: Simulation
    place: Path | str | None

    @property
    def has_ended(self) -> bool:
        """True if the folder has its result."""
        return self.place is not None and run_folders.state(self.place) in run_folders.ENDED


def hardware_of(runs: Sequence[StudyRun], root: Path | str | None, fresh: bool, tell: Tell) -> Hardware:
    """Return the hardware of all runs, unless variants have placements of their own."""
    place = runs[0].simulation.placement
    left = sum(fresh or not run.has_ended for run in runs)
    if not left or any(run.simulation.placement != place for run in runs):
        return AS_PLACED
    return choose_hardware(ManyRuns(place, [[run.simulation] for run in runs], left, folder=root), tell)


def run_each(
    runs: Sequence[StudyRun],
    root: Path | str | None,
    fresh: bool,
    hardware: Hardware,
    loggers: Loggers,
    tell: Tell,
    shares_cluster: bool = False,
) -> Generator[tuple[int, pd.DataFrame], None, None]:
    """Yield the position and the metrics of each run as it ends; those that had ended are only read.

    With ``shares_cluster``, runs on a cluster train side by side on CPUs too.

    Raises:
        ConfigError: the message names the variant.
    """
    known: resuming.FingerprintCache = {}
    elsewhere, place = [], runs[0].simulation.placement
    is_alike = all(run.simulation.placement == place for run in runs)
    is_spread = hardware.share or (shares_cluster and is_alike and on_workers(place))
    for i, run in enumerate(runs):
        if is_spread and (fresh or not run.has_ended):
            elsewhere.append(i)
        else:
            yield i, _metrics(run, fresh, known, loggers, hardware)
    if not elsewhere:
        return
    for i in elsewhere:
        loggers.start(runs[i].simulation.loggers)  # a missing package shows before the work
    calls = [functools.partial(_metrics_on_worker, runs[i], fresh, hardware) for i in elsewhere]
    with processes(place, tell, hardware, root) as there:
        for k, table in there.each(calls):
            _log(runs[elsewhere[k]], table, loggers)
            yield elsewhere[k], table


def _metrics(
    run: StudyRun,
    fresh: bool,
    known: resuming.FingerprintCache,
    loggers: Loggers,
    hardware: Hardware,
    watch: Watch | None = None,
) -> pd.DataFrame:
    # An interrupted run stays on the kind of device that it began on.
    is_new = fresh or run.place is None or not run_folders.has_run(run.place)
    simulation = hardware.place_run(run.simulation) if is_new else run.simulation
    try:
        return run_folders.metrics(simulation, run.place, fresh, known, loggers, watch)
    except ConfigError as error:
        raise ConfigError(f"Variant {run.label!r}: {error}") from None


def _metrics_on_worker(run: StudyRun, fresh: bool, hardware: Hardware) -> pd.DataFrame:
    """Make a run without its loggers, which belong to the study's process."""
    from raysim.runtime.cluster.workers import STOPPING  # imports Ray

    warned = []

    def watch(event: Event) -> object:
        if isinstance(event, Warned):
            warned.append(event.text)
        return STOP if STOPPING.is_set() else None

    unlogged = StudyRun(run.label, run.simulation.replaced(loggers=()), run.place)
    try:
        table = _metrics(unlogged, fresh, {}, Loggers(), hardware, watch)
    except KeyboardInterrupt as stop:  # Ray would end the process before the call has returned
        raise RuntimeError(str(stop)) from None
    for text in warned:
        warnings.warn(text, stacklevel=2)
    return table


def _log(run: StudyRun, table: pd.DataFrame, loggers: Loggers) -> None:
    """Send a run that has ended elsewhere to its loggers."""
    simulation = run.simulation
    if not simulation.loggers:
        return
    info = RunInfo(run_name(run.place, simulation), configuration(origin.experiment_text(simulation)))
    logged = loggers.run(simulation.loggers, info, run.place)
    logged.log(
        [{name: value for name, value in row.items() if pd.notna(value)} for row in table.to_dict("records")]
    )
    logged.end("diverged" if has_diverged(table) else "finished")
