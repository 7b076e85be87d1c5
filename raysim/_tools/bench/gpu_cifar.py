"""The parts of ``raysim bench gpu`` that train the manual's ``cifar.yaml``. All systems get the same cohorts."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Literal

import torch

from raysim._actors.cluster import placement_groups
from raysim._clients.client_blocks import sample_cohort_ids
from raysim._coordinator.listeners.events import EventLog
from raysim._coordinator.run_driver import drive_run
from raysim._core.machine.usable_cores import cores
from raysim._core.placement import Placement
from raysim._experiment.simulation import Simulation
from raysim._report.events import STOP, Event, Ready, RoundDone
from raysim._tools.bench.cifar_baseline import CifarLoop, cifar_experiment
from raysim._tools.bench.timing_helpers import Row, Stopwatch
from raysim.models import ResNet

CUDA = torch.cuda.is_available()
DEVICE = "cuda" if CUDA else "cpu"
ROUNDS = 3
"""Rounds that are timed. Their cohorts train once before, since torch builds a plan for each new size of a batch."""
WARM = 4
"""Rounds of a run before those. Audits follow rounds 4 and 8, and are rare in the rest of a long run."""
LEARNING_RATES = [0.1 / 2**i for i in range(8)]
RIVAL = "loop by hand"


def wait() -> None:
    """Wait until the GPU has computed everything."""
    if CUDA:
        torch.cuda.synchronize()


def share_gpu(actors: int) -> Placement:
    """Return the placement of actors with equal shares of one GPU, or of this process if there are none."""
    if not actors:
        return Placement(device=DEVICE, threads=1)
    cpus = min(1.0, cores() / (actors + 1))
    return Placement(actors, cpus, gpus_per_actor=1 / actors if CUDA else 0, threads=1)


def make_experiment(norm: Literal["group", "batch"]) -> Simulation:
    """Return the experiment; a tiny one without a GPU."""
    if CUDA:
        return cifar_experiment(ResNet(18, norm))
    return cifar_experiment(ResNet(8, norm, groups=2 if norm == "group" else 32), clients=4, batch=2, side=8)


def measure_by_hand(sim: Simulation) -> Row:
    """Measure the rival in the faster memory format, since raysim chooses one too."""
    seconds = {}
    for channels_last in (False, True):
        loop = CifarLoop(sim, DEVICE, channels_last)
        for _ in range(2):  # the second time counts
            stopwatch = Stopwatch()
            for round in range(ROUNDS):
                loop.run_round(round)  # which ends by waiting for its loss
            seconds["channels last" * channels_last] = stopwatch.seconds()
    best = min(seconds, key=seconds.__getitem__)
    return {"updates_per_s": ROUNDS * _cohort(sim) / seconds[best], "result": best}


def measure_run(sim: Simulation, backend: str = "auto", actors: int = 0) -> Row:
    """Measure the first rounds of a run. It is as long as in the manual, so that it times the backends."""
    marks: list[float] = []
    found: Row = {}
    stopwatch = Stopwatch()

    def watch(event: Event) -> object:
        if isinstance(event, Ready):
            found.update(form=event.form + " (channels last)" * event.channels_last, block=event.block)
        elif isinstance(event, RoundDone):
            wait()
            marks.append(stopwatch.seconds())
        return STOP if len(marks) >= WARM + ROUNDS else None

    seed = sim.seed
    again = lambda pool: sample_cohort_ids(seed, pool.round % ROUNDS, pool.total, pool.size)
    sim = sim.replaced({"execution.form": backend}, placement=share_gpu(actors), selection=again)
    if actors:
        placement_groups.connect(sim.placement)
    drive_run(sim, log=EventLog(watch))
    return {"updates_per_s": ROUNDS * _cohort(sim) / (marks[WARM + ROUNDS - 1] - marks[WARM - 1]), **found}


def measure_sweep(sim: Simulation, backend: Literal["loop", "stacked"]) -> Row:
    """Measure a whole sweep of short runs in this process, with its start. They are too short to time the backends."""
    from raysim import tuning

    sim = sim.replaced(rounds=ROUNDS, placement=Placement(device=DEVICE, threads=1, gpu_backend=backend))
    stopwatch = Stopwatch()
    sweep = tuning.sweep(
        sim, {"local.optimizer.lr": LEARNING_RATES}, folder=None, progress=False, concurrent=1
    )
    seconds = stopwatch.seconds()
    if unfinished := [run.status for run in sweep.runs if run.status != "finished"]:
        return {"failed": f"a run has {unfinished[0]}"}
    return {"updates_per_s": len(LEARNING_RATES) * ROUNDS * _cohort(sim) / seconds}


def _cohort(sim: Simulation) -> int:
    assert isinstance(sim.cohort, int)
    return sim.cohort


def list_measurements(part: str) -> dict[str, Callable[[], Row]]:
    """Return the measurements of a part by name."""
    sim = make_experiment("batch" if part == "cifar-batch" else "group")
    rival = {RIVAL: lambda: measure_by_hand(sim)}
    if part == "cifar-sweep":
        sweeps = {
            f"raysim, {name}": functools.partial(measure_sweep, sim, name) for name in ("loop", "stacked")
        }
        return rival | sweeps
    if part == "cifar-actors":
        return rival | {"raysim, 4 actors": lambda: measure_run(sim, actors=4)}
    runs = {f"raysim, {name}": functools.partial(measure_run, sim, name) for name in ("loop", "stacked")}
    return rival | {"raysim": lambda: measure_run(sim)} | runs
