"""Estimates a job's running time, and how many worker processes fit into this machine's memory."""

from __future__ import annotations

import contextlib
import warnings
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar

import numpy as np

from raysim._clients.hardware import malloc_tuning, memory_estimate
from raysim._clients.hardware.gpu_or_cpu_choice import CORE_FLOPS, training_flops
from raysim._clients.hardware.threads import threads
from raysim._coordinator.invariants.check_rule_on_gpu import why_rule_may_fail_on_gpu
from raysim._coordinator.launch import with_absolute_paths
from raysim._coordinator.preparation.memory_sizes import LIBRARIES
from raysim._coordinator.preparation.preparation_cache import PreparationCache
from raysim._coordinator.prepare import PreparedExperiment, prepare
from raysim._core.common.equality import values_equal
from raysim._core.user_code import import_paths
from raysim._experiment import config
from raysim._experiment.simulation import Simulation
from raysim.data.common.job_data_cache import can_share

WORTH = 10.0  # seconds of known work from which processes pay. On a fast core they take three to start
ROUND = 1e-3  # seconds of an empty round on such a core
STEP = 2e-4  # seconds of a client's step through torch's layers
MEMORY_SHARE = 0.5  # of the machine's memory, for all processes together
MOST_KINDS = 32  # kinds of stacks that are prepared

T = TypeVar("T")
Stacks = Sequence[Sequence[Simulation]]


@dataclass
class Kind:
    """The stacks with the same sizes and code: one experiment, the runs in each stack, and the rounds of all."""

    simulation: Simulation
    stacked: int
    rounds: float = 0


def group_runs_by_shape(stacks: Stacks) -> list[Kind]:
    """Return the kinds of a job's stacks; of very many, an even sample that has the rounds of all."""
    experiments = {id(stack[0]): stack[0] for stack in stacks}  # a large job repeats a few objects
    found: list[tuple[Any, Kind]] = []
    for (name, stacked), number in Counter((id(stack[0]), len(stack)) for stack in stacks).items():
        sim = experiments[name]
        sizes = (
            stacked,
            sim.cohort,
            sim.local.steps,
            sim.local.epochs,
            sim.local.batch_size,
            sim.local.accumulate,
        )
        code = [part.where for part in config.own_parts(sim)], type(sim.rule), sim.execution, sim.loss
        key = sizes, code, sim.local.keep_state, sim.model, sim.partition, sim.data
        kind = next((kind for other, kind in found[-MOST_KINDS:] if values_equal(key, other)), None)
        if kind is None:
            kind = Kind(sim, stacked)
            found.append((key, kind))
        kind.rounds += number * sim.rounds
    step = len(found) // MOST_KINDS + 1
    return [Kind(with_absolute_paths(k.simulation), k.stacked, step * k.rounds) for _, k in found[::-step]]


def prepare_and_measure_kinds(kinds: list[Kind], measure: Callable[[PreparedExperiment, Kind], T]) -> list[T]:
    """Prepare and measure each kind. The runs report errors and warnings, so those that fail are left out."""
    results = []
    with warnings.catch_warnings(), PreparationCache().active():
        warnings.simplefilter("ignore")
        for kind in kinds:
            with contextlib.suppress(Exception), threads(kind.simulation.placement.threads):
                results.append(measure(prepare(kind.simulation, try_rule=why_rule_may_fail_on_gpu), kind))
    return results


class LocalCapacity(NamedTuple):
    """The estimated seconds of a job on one core, and the processes that fit into memory; 0 unless two do."""

    seconds: float = 0.0
    processes: int = 0


def estimate_local_capacity(stacks: Stacks, most: int, reused: int) -> LocalCapacity:
    """Return the room for up to ``most`` processes, each of which keeps ``reused`` experiments."""
    costs = prepare_and_measure_kinds(
        group_runs_by_shape(stacks),
        lambda prepared, kind: _estimate_seconds_and_bytes(prepared, kind, reused),
    )
    if not costs:
        return LocalCapacity()
    malloc_tuning.release_freed_memory()
    number = int(min(most, MEMORY_SHARE * memory_estimate.physical() / max(size for _, size in costs)))
    return LocalCapacity(sum(seconds for seconds, _ in costs), number if number > 1 else 0)


def can_run_in_subprocess(sim: Simulation) -> bool:
    """Return whether an experiment may train on a worker. For a program's own parts, ``SideEffectGuard`` decides."""
    if sim.execution.form == "fastest":  # timings would choose another backend on a busy machine
        return False
    if not (import_paths.is_command() and any(config.own_parts(sim))):
        return True
    from raysim._jobs.pool_worker import pickle_call  # imports Ray

    try:
        pickle_call(sim.run)
    except Exception:
        return False
    return True


def _estimate_seconds_and_bytes(prepared: PreparedExperiment, kind: Kind, reused: int) -> tuple[float, float]:
    """Return the seconds of all stacks of a kind on one core, and the bytes of a process that trains one."""
    local = prepared.simulation.local
    sizes_N = prepared.shards.sizes_N
    batch_N = np.minimum(sizes_N, local.examples_per_step or sizes_N)
    flops = training_flops(prepared.network, prepared.setup.dataset)
    step_N = batch_N * (flops / CORE_FLOPS) + STEP * (prepared.backend in ("loop", "own"))
    seconds = ROUND + prepared.cohort * float((local.steps_of(sizes_N) * step_N).mean())
    kept = prepared.shards.number * (prepared.sizes.kept_client + prepared.sizes.maybe_kept)
    copies = 0 if can_share([prepared.setup.dataset.x_train] * reused) else reused  # besides the one in use
    further = min((kind.stacked - 1) * kept, memory_estimate.STACKED) + copies * prepared.sizes.data
    return kind.rounds * kind.stacked * seconds, sum(prepared.peak_memory()) - LIBRARIES + further
