"""Estimate the memory that an experiment needs, and reject the experiment if this machine has too little."""

from __future__ import annotations

import contextlib
import math
import os
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

from raysim._core.machine import memory_limit
from raysim._core.plugin import ConfigError

if TYPE_CHECKING:  # queued jobs import this module, and must use little memory
    import numpy as np

    from raysim._core.interfaces import Dataset
    from raysim._core.local_training_settings import Local

OUTPUTS = 1 << 29  # bytes of outputs computed at once; losses and gradients take the same again
STACKED = 1 << 30  # maximum bytes of client state for all trials that are vectorised together
_TOO_LARGE = re.compile(
    r"can't allocate|not enough memory|out of memory|overflow|array is too big|unable to allocate|"
    r"maximum (supported|allowed) dimension|negative dimension|invalid (buffer|storage) size",
    re.IGNORECASE,
)
"""Messages of torch and numpy for sizes that exceed memory, in errors of several types."""


def physical_memory_bytes() -> float:
    """Bytes of this machine's memory; infinite if unknown."""
    with contextlib.suppress(AttributeError, ValueError, OSError):
        return float(os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"))
    return math.inf


def physical() -> float:
    """Bytes of memory that this process may use: the machine's, or the limit of its container or job."""
    return min(physical_memory_bytes(), memory_limit.limit())


def memory_limit_source() -> str:
    """Return "this job" or "this machine", whichever sets the limit of ``physical``, for messages."""
    return (
        "this job"
        if memory_limit.limit() < physical_memory_bytes() and "SLURM_JOB_ID" in os.environ
        else "this machine"
    )


def require_enough_memory(what: str, needed: float, advice: str) -> None:
    """Check that this machine has enough memory.

    Args:
        what: the component that needs it, for the error, such as "The data Digits".
        needed: a lower bound on the bytes needed.
        advice: advice for the error message.

    Raises:
        ConfigError: the machine has less memory.
    """
    if needed > physical():
        raise ConfigError(
            f"{what} would need at least {_size(needed)} of memory, "
            f"but {memory_limit_source()} has {_size(physical())}. {advice}"
        )


@contextlib.contextmanager
def explain_out_of_memory(what: str, advice: str) -> Iterator[None]:
    """Turn failed allocations within this context into a ConfigError; other errors pass unchanged.

    Args:
        what: the component that is built, for the error, such as "The model MLP".
        advice: advice for the error message.
    """
    try:
        yield
    except ConfigError:
        raise
    except (MemoryError, OverflowError, RuntimeError, ValueError, TypeError) as error:
        if not isinstance(error, (MemoryError, OverflowError)) and not _TOO_LARGE.search(str(error)):
            raise
        reason = " ".join(str(error).split()) or "out of memory"
        raise ConfigError(
            f"{what} is too large for this machine ({_allocation_error_excerpt(reason)}). {advice}"
        ) from None


def expected_distinct_clients(clients: int, cohort: int, rounds: int) -> int:
    """Expected number of clients that take part in a run at least once.

    Args:
        clients: clients of the experiment.
        cohort: clients in each round, drawn at random.
        rounds: rounds of the run.
    """
    return (
        math.ceil(-clients * math.expm1(rounds * math.log1p(-cohort / clients)))
        if cohort < clients
        else clients
    )


def require_client_state_fits(clients: int, numbers: int) -> None:
    """Check that the state that clients keep from round to round fits into memory.

    Args:
        clients: clients in this process.
        numbers: float32 values that each of them keeps.

    Raises:
        ConfigError: the state does not fit.
    """
    what = f"The state that {clients:,} clients keep from round to round, {numbers:,} numbers each, "
    advice = "Use fewer clients or a smaller network, or a rule whose clients keep no models of their own."
    require_enough_memory(what, 4.0 * clients * numbers, advice)


def output_bytes_per_example(dataset: Dataset) -> int:
    """Bytes of a model's outputs for one example: a language model has some 50,000 numbers for every token."""
    tokens = math.prod(dataset.y_train.shape[1:]) if dataset.y_train.dtype.kind in "iu" else 1
    return 4 * tokens * dataset.outputs


def max_examples_at_once(dataset: Dataset) -> int:
    """Return the maximum number of examples whose outputs are computed at once."""
    return max(1, OUTPUTS // output_bytes_per_example(dataset))


def largest_batch(local: Local, sizes_N: np.ndarray) -> int:
    """Return the most examples that a client passes through the network at once."""
    largest = int(sizes_N.max(initial=1))
    return min(largest, local.batch_size or largest)


def max_clients_at_once(dataset: Dataset, local: Local, sizes_N: np.ndarray, device: str = "cpu") -> int:
    """Return the maximum number of clients whose outputs are computed at once in a local step.

    A GPU computes many clients at once, so there the inputs count too; they are padded to the largest batch.
    """
    examples = max_examples_at_once(dataset)
    if device == "cuda":
        examples = OUTPUTS // (output_bytes_per_example(dataset) + 4 * math.prod(dataset.x_train.shape[1:]))
    return examples // largest_batch(local, sizes_N)


def require_example_order_fits(local: Local, sizes_C: np.ndarray) -> None:
    """Check that the order of a client's examples in a round fits into memory, which takes 8 bytes for each.

    Args:
        local: local training.
        sizes_C: number of examples of each client.

    Raises:
        ConfigError: it does not fit.
    """
    if local.undeclared:
        return
    largest = int(sizes_C.max())
    batch = min(largest, local.examples_per_step or largest)
    steps = local.steps if local.epochs is None else local.epochs * -(-largest // batch)
    assert steps is not None
    each = 1 if local.batch_size is None else batch
    field = "steps" if local.epochs is None else "epochs"
    what = f"Local.{field} is {getattr(local, field):,}: the order of the examples in a round"
    require_enough_memory(what, 8.0 * steps * each, "Take fewer steps in a round, and more rounds.")


def _allocation_error_excerpt(text: str) -> str:
    """The part of an error's message that has the requested size, on one line."""
    match = re.search(r"you tried to allocate \d+ bytes", text)
    return match[0] if match else text[:120]


def _size(size: float) -> str:
    return f"{size / 1e9:,.0f} GB" if size >= 1e9 else f"{size / 1e6:,.0f} MB"
