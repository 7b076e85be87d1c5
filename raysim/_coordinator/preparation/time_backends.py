"""Lets the hardware choose the backend: for ``execution.backend=fastest``, and for long runs on a GPU."""

from __future__ import annotations

from typing import Any

import numpy as np

from raysim._clients.backend_timing import REPEATS, STEPS, TimingRequest, Timings
from raysim._clients.hardware.global_random_generators import contains_user_code
from raysim._coordinator.prepare import PreparedExperiment
from raysim.optimizers import SGD

PAYS = 10
"""A run is timed if it takes this many times the local steps of its timing."""


def time_backends(
    prepared: PreparedExperiment, worker_group: Any, rounds: float | None = None, trials: int = 1
) -> Timings:
    """Time an experiment's ``backends`` on its first block, unless times are remembered or the run is too short.

    Args:
        prepared: the experiment.
        worker_group: its workers, of which the first does the timing.
        rounds: of all runs that take the result; None for those of this one.
        trials: runs that train together.
    """
    sim = prepared.simulation
    plan = prepared.plan(0).part(0, 1)
    if prepared.backend == "fastest":
        return worker_group.time_backends(TimingRequest(prepared.backends, plan))
    steps_N = sim.local.steps_of(prepared.shards.sizes_N)
    # Actors take their shares of a round at the same time.
    of_run = (rounds or sim.rounds) * prepared.cohort / prepared.shares * steps_N.mean()
    of_timing = (
        len(prepared.backends) * (1 + REPEATS) * np.minimum(steps_N, STEPS).mean() * len(plan.ids_C) * trials
    )
    may_time = bool(of_run > PAYS * of_timing)
    # A user's optimiser may count its calls, and then a timing would change the run.
    optimizer = SGD(lr=1.0) if contains_user_code(prepared.local.optimizer) else None
    return worker_group.time_backends(
        TimingRequest(prepared.backends, plan, True, may_time, trials, optimizer)
    )
