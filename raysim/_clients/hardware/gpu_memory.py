"""Limit and measure the GPU memory of this process."""

from __future__ import annotations

import contextlib
import gc
import sys
from collections.abc import Callable, Iterator
from typing import TypeVar

import torch

T = TypeVar("T")

CONTEXT = 600 << 20
"""Bytes that a process takes on a GPU besides torch's tensors, for the CUDA context and loaded kernels.

Reports range from 300 to 700 MB, by GPU and release of CUDA. torch's limit does not count them.
"""


def explain_missing_gpu() -> str:
    """Return why torch has no GPU in this process, as a clause that follows "but" in a message."""
    if sys.platform == "darwin":
        return "raysim uses CUDA only, not Apple's GPU"
    if not torch.backends.cuda.is_built():
        return (
            f"torch {torch.__version__} is built for CPUs only (see pytorch.org/get-started for a CUDA build)"
        )
    return "torch finds no GPU (see nvidia-smi and CUDA_VISIBLE_DEVICES; the driver may be too old for this torch)"


def limit_gpu_share(share: float) -> None:
    """Limit this process to a share of its GPU, its CUDA context included.

    Args:
        share: from 0 to 1; larger values, as for a process with several GPUs, count as 1.
    """
    share = min(1.0, share)
    total = torch.cuda.get_device_properties(torch.cuda.current_device()).total_memory
    torch.cuda.set_per_process_memory_fraction(float(max(share / 2, share - CONTEXT / total)))


def usable_bytes(device: torch.device) -> int | None:
    """Bytes that tensors of this process may take on a GPU, the same for equal GPUs and shares; None for a CPU."""
    if device.type != "cuda":
        return None
    total = torch.cuda.get_device_properties(device).total_memory
    return int(min(total * torch.cuda.get_per_process_memory_fraction(device.index), total - CONTEXT))


def allocated_bytes(device: torch.device) -> int:
    """Bytes of this process's tensors on a GPU; 0 for a CPU."""
    return torch.cuda.memory_allocated(device) if device.type == "cuda" else 0


def available_gpu_bytes() -> tuple[int, int]:
    """Return the bytes of the GPU that tensors can still take, those in torch's cache included, and its total."""
    free, total = torch.cuda.mem_get_info()
    return free + torch.cuda.memory_reserved() - torch.cuda.memory_allocated(), total


def empty_cache(collect: bool = True) -> None:
    """Release torch's cached GPU memory, which the driver counts as used; ``collect`` collects garbage first."""
    if not (torch.cuda.is_initialized() and torch.cuda.memory_reserved()):
        return
    if collect:
        gc.collect()
    with contextlib.suppress(RuntimeError):  # a GPU that has failed must not hide the run's own error
        torch.cuda.empty_cache()


@contextlib.contextmanager
def empty_cache_on_exit() -> Iterator[None]:
    """Empty the cache at the end of the context, so that later runs and other processes can use the memory."""
    try:
        yield
    finally:
        empty_cache()


def measure_peak_memory(device: torch.device, work: Callable[[], T]) -> tuple[T, int]:
    """Run some work; return its result and the peak of the additional GPU memory that it used, in bytes."""
    before = allocated_bytes(device)
    torch.cuda.reset_peak_memory_stats(device)
    # Autograd's thread for the GPU can free a backward pass's tensors late, so that the peak would vary.
    with torch.autograd.set_multithreading_enabled(False):
        result = work()
    return result, torch.cuda.max_memory_allocated(device) - before


def describe_gpu_memory(device: torch.device) -> str:
    """Return a clause for error messages with the peak and usable GPU memory of this process; "" for a CPU."""
    may = usable_bytes(device)
    if may is None:
        return ""
    return f", of which this process has used {torch.cuda.max_memory_allocated(device) / 1e9:.1f} of {may / 1e9:.1f} GB"
