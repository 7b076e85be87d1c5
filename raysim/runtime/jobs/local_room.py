"""Decides how many processes a job on this machine's CPUs has. No result depends on that."""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Sequence
from dataclasses import replace

import numpy as np

from raysim import spec
from raysim.core.common.equality import same
from raysim.engine.machine import allocator, memory
from raysim.engine.machine.gpu_choice import training_flops
from raysim.engine.machine.threads import threads
from raysim.runtime.launch import with_absolute_paths
from raysim.runtime.preparation.footprint import footprint
from raysim.runtime.preparation.reuse import Reuse
from raysim.runtime.preparation.sizes import LIBRARIES
from raysim.runtime.prepare import Prepared, prepare
from raysim.simulation import Simulation
from raysim.user_code import import_paths

WORTH = 10.0
"""Seconds of known work from which processes pay. On such a core they take three to start."""
ROUND, STEP, FLOPS = 1e-3, 2e-4, 5e10
"""Of a fast core: seconds of an empty round, of a client's step through torch's layers, and operations a second."""
MEMORY_SHARE = 0.5
"""Of the machine's memory, for all processes together."""

Stacks = Sequence[Sequence[Simulation]]


def count_processes(stacks: Stacks, most: int, reused: int) -> int:
    """Return the processes for a job; 0 if it is to stay in this one.

    Args:
        stacks: the runs that are known, in the groups that train together.
        most: the limit from cores and from the user.
        reused: how many prepared experiments a process keeps.
    """
    if len(stacks) < 2 or not all(_can_leave(stack[0]) for stack in stacks):
        return 0
    try:
        with warnings.catch_warnings(), threads(None), Reuse().active():
            warnings.simplefilter("ignore")  # the runs show their own warnings
            seconds, sizes = zip(*_estimate_costs(stacks, reused), strict=True)
    except Exception:  # the runs report it, if it is a fault
        return 0
    number = int(min(most, MEMORY_SHARE * memory.physical() / max(sizes)))
    if number < 2 or sum(seconds) < WORTH:
        return 0
    allocator.give_back()
    return number


def _can_leave(sim: Simulation) -> bool:
    """A program's own parts may read or change its variables, and its loggers show each round as it ends."""
    if sim.loggers or sim.execution.form == "fastest":  # timings would choose another form on a busy machine
        return False
    if not any(spec.own_parts(sim)):
        return True
    if not import_paths.is_command():
        return False
    from raysim.runtime.jobs.worker import pickle_call  # imports Ray

    try:
        pickle_call(sim.run)
    except Exception:
        return False
    return True


def _estimate_costs(stacks: Stacks, reused: int) -> Iterator[tuple[float, float]]:
    """Yield the seconds and the bytes of each stack. Those with the network and data of the last are not prepared."""
    ready = None
    flops = 0
    sizes_of = lambda sim: (with_absolute_paths(sim).data, sim.partition, sim.model)
    for sim, *others in stacks:
        if ready is None or not same(sizes_of(sim), sizes_of(ready.simulation)):
            ready = prepare(sim)
            flops = training_flops(ready.network, ready.setup.dataset)
        ready = replace(ready, simulation=sim, cohort=sim.cohort_size(ready.shards.number))
        sizes = ready.sizes
        kept = ready.shards.number * (sizes.kept_client + sizes.maybe_kept)
        further = (
            min(len(others) * kept, memory.STACKED) + reused * sizes.data
        )  # data are read into new memory
        size = sum(footprint(ready, 0)) - LIBRARIES + further
        yield sim.rounds * (1 + len(others)) * _round_seconds(ready, flops), size


def _round_seconds(ready: Prepared, flops: int) -> float:
    local = ready.simulation.local
    sizes_N = ready.shards.sizes_N
    batch_N = np.minimum(sizes_N, local.examples_per_step or sizes_N)
    step_N = batch_N * (flops / FLOPS) + STEP * (ready.form in ("loop", "own"))
    return ROUND + ready.cohort * float((local.steps_of(sizes_N) * step_N).mean())
