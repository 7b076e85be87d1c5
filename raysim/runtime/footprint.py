"""The peak memory of a run with a large model on CPUs, estimated before its first round.

Most of it is vectors of the model's size, which can be counted. ``python -m raysim.bench.large`` prints the estimate
beside what it measures.
"""

from __future__ import annotations

import warnings
from typing import NamedTuple

import torch

from raysim.core import vectors
from raysim.core.optimizer import Optimizer
from raysim.engine import memory
from raysim.engine.file_array import FileArray
from raysim.engine.measured_sets import examples_in_chunk
from raysim.engine.round_plan import number_of_blocks
from raysim.runtime.least_memory import CHECKS, ERROR, LIBRARIES, PROCESS, RAY, step_bytes
from raysim.runtime.prepare import Prepared


class Footprint(NamedTuple):
    """Bytes at the peak of a run, in all its processes on this machine.

    Args:
        counted: processes, data and vectors.
        guessed: activations, and what the clients' rule and transforms keep.
    """

    counted: float
    guessed: float


def footprint(ready: Prepared, near: int) -> Footprint:
    """Estimate the memory of a run.

    Args:
        ready: the prepared experiment.
        near: number of its client actors that are on this machine.
    """
    sim, data, vector = ready.simulation, ready.setup.dataset, 4.0 * ready.network.P
    actors, state = sim.placement.actors, ready.row / ready.network.P - 1
    hosts, keeping = near if actors else 1, max(1, ready.setup.visitors)
    blocks = number_of_blocks(ready.cohort, ready.block)
    busy, blocks_each = min(hosts, blocks), -(-blocks // max(1, actors))

    # A client has its row and its gradient. A row that is alone and is sent unchanged becomes its block's sum.
    block = ready.block * (2 + (0 if sim.local.keep_state else state)) + (ready.block > 1 or bool(sim.uplink))
    block += ready.block * (sim.local.accumulate > 1)  # the sum of a step's gradients
    training = busy * (block + blocks_each.bit_length() - 1)  # with the sums that wait in the ``Tree``
    kept = hosts * keeping * state * sim.local.keep_state
    server, step = _server(ready)
    # In one process, the server's step reuses the vectors of training, but for the gradient.
    in_store = 2 + busy  # Ray's object store has the module, the model and the answers
    working = training + step + in_store if actors else max(training, 1 + step)
    rounds = vector * (1 + server + kept + working)  # with the module

    frozen = sum(p.nbytes for p in ready.setup.module.parameters() if not p.requires_grad)
    arrays = (data.x_train, data.y_train, data.x_test, data.y_test, *(s.x for s in data.test_sets.values()))
    stored = frozen + sum(array.nbytes for array in arrays if not isinstance(array, FileArray))
    fixed = LIBRARIES + PROCESS + (RAY + near * PROCESS + 2 * stored if actors else stored)
    rows = hosts * keeping * (sim.rule.kept_rows + len(sim.uplink))
    return Footprint(
        fixed + max(rounds, vector * CHECKS + frozen), vector * rows + busy * _activations(ready)
    )


def _server(ready: Prepared) -> tuple[float, float]:
    """Return the vectors that the server keeps, and those that its step takes besides."""
    optimizer = getattr(ready.simulation.rule, "server", ...)
    if not isinstance(optimizer, Optimizer):  # other rules are taken to keep a momentum
        return (1, 2) if optimizer is None else (2, 3)
    rows = optimizer.init(vectors.zeros(torch.empty(0), (1, ready.P))).values()
    state = sum(row.numel() for row in rows) / ready.P
    return 1 + state, 3 + state


def _activations(ready: Prepared) -> float:
    """Return the bytes of a step's activations, or of the outputs in an evaluation if these are more."""
    data = ready.setup.dataset
    outputs = memory.bytes_of_outputs(data)
    step = step_bytes(ready.network.activations(), data, ready.batch)
    return max(step, 2 * outputs * min(len(data.x_test), examples_in_chunk(data)))


def checked(ready: Prepared, near: int) -> int:
    """Return the estimate in bytes, with a warning if this machine has less; arguments as for ``footprint``.

    Raises:
        ConfigError: it has too little, even if the estimate is too high.
    """
    needed, has = footprint(ready, near), memory.physical()
    what = f"This run, with {ready.network.P:,} parameters,"
    advice = "Use a smaller network, fewer clients that keep state, or actors on several machines."
    memory.require(what, needed.counted / ERROR, advice)
    if sum(needed) > has:
        warnings.warn(
            f"{what} will need about {sum(needed) / 1e9:.1f} GB of memory, and {memory.owner()} has "
            f"{has / 1e9:.1f} GB. {advice}",
            stacklevel=2,
        )
    return int(sum(needed))
