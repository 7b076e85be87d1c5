"""Times the backends of a GPU once for each network of a job, so that all its runs take the same one."""

from __future__ import annotations

import contextlib
import functools
from dataclasses import replace

from raysim._clients.backend_timing import Timings
from raysim._coordinator.invariants.small_experiment import snapshot_user_variables, suppress_side_effects
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.preparation.time_backends import time_backends
from raysim._coordinator.prepare import prepare
from raysim._coordinator.run_driver import start_worker_group
from raysim._experiment.simulation import Simulation
from raysim._jobs.event_reporting import notify
from raysim._jobs.hardware_choice import JobWorkload
from raysim._jobs.hardware_description import Hardware, network_label
from raysim._jobs.local_time_and_memory import Kind, group_runs_by_shape
from raysim._jobs.runner import Runner
from raysim._report.events import Timed
from raysim._report.progress import describe_timing


def choose_gpu_backends(job: JobWorkload, runner: Runner) -> Hardware:
    """Return the runner's hardware with a backend for each network. The kind of run with most work is timed."""
    hardware = runner.hardware
    if not job.runs or hardware.device_of(job.placement) != "cuda" or job.placement.gpu_backend != "timed":
        return hardware
    by_network: dict[str, list[Kind]] = {}
    for kind in group_runs_by_shape(job.all_run_batches):
        if kind.simulation.execution.form == "auto" and not kind.simulation.local.is_own:
            by_network.setdefault(network_label(kind.simulation), []).append(kind)
    chosen = {}
    for network, kinds in by_network.items():
        main = max(kinds, key=lambda kind: kind.rounds * kind.stacked)
        rounds = sum(kind.rounds * kind.stacked for kind in kinds)
        simulation = hardware.with_device_applied(main.simulation).replaced(loggers=())
        found = Timings({})
        with contextlib.suppress(Exception):  # the runs report what is wrong with them
            found = runner.call(functools.partial(_time, simulation, rounds, main.stacked), name="a timing")
        if found.fastest:
            chosen[network] = found.fastest
            notify(describe_timing(Timed(found.seconds, found.fastest, found.is_remembered)))
    return replace(hardware, gpu_backends=tuple(chosen.items()))


def _time(simulation: Simulation, rounds: float, trials: int) -> Timings:
    variables = snapshot_user_variables([simulation])
    if variables.lasting:
        return Timings({})
    with suppress_side_effects(variables):
        prepared = prepare(simulation)
        if len(prepared.backends) < 2:
            return Timings({})
        with contextlib.closing(start_worker_group(prepared, EventLog())) as worker_group:
            return time_backends(prepared, worker_group, rounds, trials)
