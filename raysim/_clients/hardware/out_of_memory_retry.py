"""Divide clients or examples into batches that fit into memory, and retry with smaller ones when memory runs out."""

from __future__ import annotations

import gc
import re
import warnings
from collections.abc import Callable, Hashable, Iterator
from typing import Literal, TypeVar

import torch

from raysim._clients.hardware import gpu_memory
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import GpuMemoryWarning

T = TypeVar("T")
Unit = Literal["client", "example"]

_NO_ENGINE = "unable to find (an engine|a valid cuDNN algorithm)"
"""cuDNN's message when none of its algorithms has memory for its workspace, or none suits the operation."""
_FULL_SLICE = "NVML_SUCCESS == r INTERNAL ASSERT FAILED.*CUDACachingAllocator"
"""Before torch reports full memory it asks for the GPU's processes, which a MIG slice may not do."""
_FULL = re.compile(
    f"can't allocate memory|out of memory|ALLOC(ATION)?_FAILED|{_NO_ENGINE}|{_FULL_SLICE}", re.IGNORECASE
)
"""Messages of torch's allocators, of CUDA and of its libraries, in errors of several types."""
_TOO_MANY = re.compile("canUse32BitIndexMath|32-bit index math|(less|more) than INT_MAX elements")
"""Messages of CUDA's kernels for a tensor of 2^31 numbers or more."""


class AdaptiveBatcher:
    """Runs work in batches of clients or examples, and halves the batch size whenever memory runs out.

    Args:
        device: the device that computes.
        release: frees memory that is otherwise cached for the next batch.
        leave: moves other tensors from the device to CPU memory; returns False if nothing is left to move.
    """

    def __init__(
        self, device: torch.device, release: Callable[[], object], leave: Callable[[], bool] = lambda: False
    ) -> None:
        self.device, self.release, self.leave = device, release, leave
        self.most: dict[Hashable, int] = {}
        """The largest batch size for each kind of work for which memory has run out."""
        self._told = False

    def over(
        self,
        kind: Hashable,
        begin: int,
        end: int,
        attempt: Callable[[int, int], T],
        most: Callable[[int, int], int] | None = None,
        unit: Unit = "client",
        together: int = 1,
    ) -> Iterator[T]:
        """Yield ``attempt(a, b)`` for consecutive ranges that cover begin..end-1.

        If memory runs out, half as many are tried, for this kind of work from then on. If it does not even suffice for
        one, client state and data move to CPU memory.

        Args:
            kind: the work; kinds take different amounts of memory.
            begin: the first client or example.
            end: one past the last.
            attempt: computes a..b-1. It must have no lasting side effects, since it may fail and be called again.
            most: returns the largest batch size for the range a..b-1; None for no limit.
            unit: what is counted.
            together: parameter vectors per client; those of one client stay in the same batch if they fit.

        Raises:
            ConfigError: memory does not even suffice for one.
        """
        a, failed, left, again = begin, 0, False, (-1, -1)
        while a < end:
            largest = min(self.most.get(kind, end - begin), end - begin if most is None else most(a, end))
            b = _balanced_batch_end(a, end, largest, together)
            try:
                result, reason = [attempt(a, b)], ""
            except Exception as error:
                if not is_out_of_memory(error):
                    raise
                result, reason = [], str(error)
            if not result:  # the error is gone, and with it the references to the batch's tensors
                text = out_of_memory_message(unit, self.device, reason)
                if self._free_memory() and again != (a, b):  # uncollected garbage held the memory
                    again = a, b
                    continue
                failed = failed or b - a
                if b - a > 1:
                    self.most[kind] = (b - a + 1) // 2
                elif self.leave():
                    left = True
                    self.most.clear()
                else:
                    raise ConfigError(text)
                continue
            if failed and not self._told:
                self._told = True
                slower = "with rows and data in main memory" if left else f"with {b - a} at once"
                text = f"Out of memory with {failed} {unit}s at once on {self.device}: continuing {slower}."
                warnings.warn(text, GpuMemoryWarning, stacklevel=2)
            yield result.pop()  # keep nothing while the next batch is computed
            a = b

    def alone(self, work: Callable[[], T]) -> T:
        """Return ``work()``; if memory runs out, move client state and data to CPU memory and try again."""
        (result,) = self.over("", 0, 1, lambda a, b: work())
        return result

    def _free_memory(self) -> bool:
        """Free all reclaimable memory; return whether the garbage collector released tensors on a GPU."""
        self.release()
        before = gpu_memory.allocated_bytes(self.device)
        gc.collect()
        if self.device.type == "cuda":
            torch.cuda.empty_cache()
        return gpu_memory.allocated_bytes(self.device) < before


def _balanced_batch_end(a: int, end: int, most: int, together: int) -> int:
    """Return the end of the batch that begins at ``a``, so that the batches up to ``end`` have about equal sizes."""
    if most < together or end - a < together:
        end, together = min(end, (a // together + 1) * together), 1
    units = (end - a) // together
    stacks = -(-units // (most // together))
    return a + together * -(-units // stacks)


def is_out_of_memory(error: BaseException) -> bool:
    """Return whether an error means that GPU or CPU memory ran out, or that a tensor exceeds 32-bit indexing."""
    return isinstance(error, (MemoryError, torch.OutOfMemoryError)) or (
        isinstance(error, RuntimeError) and bool(_FULL.search(str(error)) or _TOO_MANY.search(str(error)))
    )


def out_of_memory_message(unit: Unit, device: torch.device, reason: str) -> str:
    """The message when a single client or example does not fit into memory.

    Args:
        unit: "client" or "example".
        device: the device that ran out of memory.
        reason: the error of the allocation.
    """
    where = "this machine" if device.type == "cpu" else f"the GPU ({device})"
    took = gpu_memory.describe_gpu_memory(device)
    smaller = "a smaller Local.batch_size, a smaller network" if unit == "client" else "a smaller network"
    if _TOO_MANY.search(reason):
        return f"A single {unit} passes CUDA's limit of 2^31 numbers. Use {smaller}, or placement.device=cpu."
    advice = (
        f"Use {smaller}, fewer actors on a machine, or a machine with more memory."
        if device.type == "cpu"
        else f"Use {smaller}, Execution.precision 'bfloat16', fewer actors on each GPU (a larger gpus_per_actor), or a "
        "GPU with more memory."
    )
    if re.search(_NO_ENGINE, reason, re.IGNORECASE):
        advice += " If memory is free, cuDNN does not support this convolution here, or does not match torch."
    return (
        f"A single {unit} does not fit into the memory of {where}{took}: {_first_sentence(reason)}. {advice}"
    )


def _first_sentence(reason: str) -> str:
    return " ".join(reason.split()).partition(". ")[0].rstrip(".")
