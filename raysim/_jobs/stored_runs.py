"""Lets the stores of a job ask one ``Replay`` whether their runs still fit, and repeats runs in the job's process."""

from __future__ import annotations

import contextlib
import warnings
import weakref
from collections.abc import Iterable, Sequence
from dataclasses import replace

import torch

from raysim._clients.hardware.threads import threads
from raysim._coordinator.replay.digests import shared_state
from raysim._coordinator.replay.judging import NotTried, Replay, StoredRun
from raysim._coordinator.replay.repeating import Repeat, Request, Trace
from raysim._coordinator.run_driver import RunDriver
from raysim._core.files import job_input_cache
from raysim._core.placement import Placement
from raysim._core.user_code.reset_components import restore_component_attributes
from raysim._core.warning_categories import ReproducibilityWarning
from raysim._experiment import config
from raysim._experiment.config.diff_experiments import CodeChange
from raysim._experiment.config.writing import user_objects_in_rounds
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import provenance
from raysim._jobs.event_reporting import notify

_OF_JOBS: weakref.WeakKeyDictionary[object, Replay] = weakref.WeakKeyDictionary()


def record_code_now(simulations: Iterable[Simulation]) -> None:
    """Take the job's record of the user's code, before any run changes a variable in it."""
    for simulation in simulations:
        if any(config.own_parts(simulation)):
            restore_component_attributes(user_objects_in_rounds(simulation))
            provenance.experiment_text(simulation)
            provenance.experiment_to_plain_data(simulation)


def place_in_this_process(request: Request) -> list[Simulation]:
    """Return the experiments of a request without Ray, on the kind of device that they were first run on.

    Raises:
        NotTried: that was a GPU, whose random numbers and speed this machine lacks.
    """
    if request.device == "cuda" and not torch.cuda.is_available():
        raise NotTried("it trained on a GPU, and this machine has none")
    device = "cuda" if request.device == "cuda" else "cpu"
    placement = replace(Placement(), threads=request.simulations[0].placement.threads, device=device)
    return [each.replaced(placement=placement, loggers=(), record=None) for each in request.simulations]


def repeat_alone(request: Request) -> list[Trace]:
    """Repeat each experiment as a single run."""
    traces = []
    for simulation in place_in_this_process(request):
        run = RunDriver(simulation, request.make_log())
        run.calls_evaluation_function = request.is_whole
        with threads(simulation.placement.threads), contextlib.closing(run):
            run.start(found=shared_state(request.digests, simulation))
            request.perturb(run.coordinator)
            run.advance(request.rounds)
            traces.append(request.trace(run.coordinator))
    return traces


def require_fit(runs: Iterable[StoredRun], cure: str, repeat: Repeat = repeat_alone) -> bool:
    """Refuse runs that today's code and data would not give; see ``Replay.require_fit``."""
    job = job_input_cache.CURRENT.get()
    replay = _OF_JOBS.setdefault(job, Replay(notify)) if job else Replay(notify)
    return replay.require_fit(runs, repeat, cure)


def warn_of_unchecked_code(changes: Sequence[CodeChange]) -> None:
    """Warn of changed code in runs that are only read, which runs none of it."""
    if changes:
        warnings.warn(
            f"Since the stored runs began, {CodeChange.describe(changes)}. They are shown as they are. Running the job "
            "again checks whether they still fit.",
            ReproducibilityWarning,
            stacklevel=2,
        )
