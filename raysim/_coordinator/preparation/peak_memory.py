"""The peak memory of a run with a large model on CPUs, estimated before its first round.

Most of it is vectors of the model's size, which ``memory_sizes.py`` counts. ``raysim bench large`` prints the
estimate beside what it measures.
"""

from __future__ import annotations

import math
import warnings
from typing import NamedTuple

from raysim._clients.client_blocks import number_of_blocks
from raysim._clients.datasets.evaluation_sets import evaluation_chunk_size
from raysim._clients.hardware import memory_estimate
from raysim._coordinator.preparation.memory_sizes import LIBRARIES, PROCESS, RAY
from raysim._coordinator.preparation.minimum_memory import CHECKS, ERROR, estimate_step_bytes
from raysim._coordinator.prepare import PreparedExperiment
from raysim._core.warning_categories import PerformanceWarning


class PeakMemory(NamedTuple):
    """Bytes at the peak of a run, in all its processes on this machine.

    Args:
        counted: processes, data and vectors.
        guessed: activations, and what the clients' rule and transforms keep.
    """

    counted: float
    guessed: float


def estimate_peak_memory(prepared: PreparedExperiment, near: int) -> PeakMemory:
    """Estimate the memory of a run.

    Args:
        prepared: the prepared experiment.
        near: number of its client actors that are on this machine.
    """
    sizes = prepared.sizes
    actors = prepared.simulation.placement.actors
    workers = near if actors else 1
    clients = workers * max(1, prepared.setup.visitors)
    blocks = number_of_blocks(prepared.cohort, prepared.block)
    busy_workers = min(workers, blocks)

    sums = math.ceil(blocks / max(1, actors)).bit_length() - 1  # that wait in the ``SummationTree``
    # A row that is alone and is sent unchanged becomes its block's sum.
    if prepared.block > 1 or prepared.simulation.uplink:
        sums += 1
    training = busy_workers * (prepared.block * sizes.training_client + sums * sizes.model)

    fixed = LIBRARIES + PROCESS + sizes.data + sizes.frozen
    if actors:
        # Ray's object store has the data, the module, the model and the answers.
        fixed += RAY + near * PROCESS + sizes.data + sizes.frozen
        working = training + sizes.server_step + (2 + busy_workers) * sizes.model
    else:
        # The server's step reuses the vectors of training, but for the gradient.
        working = max(training, sizes.model + sizes.server_step)
    rounds = sizes.model + sizes.server + clients * sizes.kept_client + working  # with the module
    checks = CHECKS * sizes.model + sizes.frozen
    return PeakMemory(
        counted=fixed + max(rounds, checks),
        guessed=clients * sizes.maybe_kept + busy_workers * _activation_bytes(prepared),
    )


def _activation_bytes(prepared: PreparedExperiment) -> float:
    """Return the bytes of a step's activations, or of the outputs in an evaluation if these are more."""
    data = prepared.setup.dataset
    outputs = memory_estimate.output_bytes_per_example(data)
    step = estimate_step_bytes(prepared.network.activations(), data, prepared.batch)
    return max(step, 2 * outputs * min(len(data.x_test), evaluation_chunk_size(data)))


def check_peak_memory(prepared: PreparedExperiment, near: int) -> int:
    """Return the estimate in bytes, with a warning if this machine has less; arguments as for ``estimate_peak_memory``.

    Raises:
        ConfigError: it has too little, even if the estimate is too high.
    """
    needed = estimate_peak_memory(prepared, near)
    has = memory_estimate.physical()
    what = f"This run, with {prepared.network.P:,} parameters,"
    advice = "Use a smaller network, fewer clients that keep state, or actors on several machines."
    memory_estimate.require_enough_memory(what, needed.counted / ERROR, advice)
    if sum(needed) > has:
        warnings.warn(
            f"{what} will need about {sum(needed) / 1e9:.1f} GB of memory, "
            f"and {memory_estimate.memory_limit_source()} has "
            f"{has / 1e9:.1f} GB. {advice}",
            PerformanceWarning,
            stacklevel=2,
        )
    return int(sum(needed))
