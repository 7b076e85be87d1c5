"""Set the number of threads of this process.

torch uses as many threads as the experiment sets, one by default, because more may change the last bits of its sums.
Forms that train clients in parallel, with the same bits on any number of threads, use all cores of the process.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from functools import cache
from typing import Any, TypeVar

import numpy as np
import torch

from raysim._core.machine.usable_cores import cores

T = TypeVar("T")
_clients = 1
_here = threading.local()


def for_clients() -> int:
    """Number of threads that train clients in parallel; one within a job, since other jobs have the other cores."""
    return 1 if getattr(_here, "is_job", False) else _clients


def split_among_threads(items: tuple[int, int], work: Callable[..., object], *given: Any) -> None:
    """Call ``work(*given, left)`` in each thread for clients, to work on a range of items.

    ``left`` holds the next item that no thread has taken, and the one after the last; see ``arrays.claim``.
    """
    left = np.array(items, np.int64)
    most = for_clients()
    number = min(most, len(range(*items)))
    others = [_client_thread_pool(most - 1).submit(work, *given, left) for _ in range(1, number)]
    try:
        work(*given, left)
    finally:
        for other in others:
            if not other.cancel():
                other.result()


@cache
def _client_thread_pool(number: int) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(number, thread_name_prefix="clients")


def run_jobs(jobs: Iterable[Callable[[], T]], number: int) -> list[T]:
    """Return the results of jobs of torch, from this many threads. If torch has several, they divide each job."""
    if number == 1 or torch.get_num_threads() > 1:
        return [job() for job in jobs]
    begun = [_job_pool(number).submit(job) for job in jobs]
    wait(begun)  # none may go on after another's error
    return [job.result() for job in begun]


@cache
def _job_pool(number: int) -> ThreadPoolExecutor:
    """Return threads that stay, since BLAS allocates its buffers again in each new one."""
    return ThreadPoolExecutor(number, "jobs", _init_job_thread)


def _init_job_thread() -> None:
    torch.set_num_threads(1)
    _here.is_job = True


def usable_cores() -> int:
    """Return the cores that this process is to use, outside ``threads``."""
    asked = torch.get_num_threads()
    return min(asked, cores()) if asked > 1 else 1  # torch does not know of quotas


def set_thread_count(asked: int | None) -> tuple[int, int]:
    """Set the number of threads; returns the previous numbers, for ``restore_thread_counts``.

    Args:
        asked: None for one thread in torch, and torch's default for clients: one for each core, or OMP_NUM_THREADS,
            which Ray sets to the number of an actor's CPUs.
    """
    global _clients
    before = torch.get_num_threads(), _clients
    _clients = asked or usable_cores()
    torch.set_num_threads(asked or 1)
    return before


def restore_thread_counts(before: tuple[int, int]) -> None:
    """Restore the previous numbers."""
    global _clients
    _clients = before[1]
    torch.set_num_threads(before[0])


@contextmanager
def threads(asked: int | None) -> Iterator[None]:
    """Use this number of threads within the context; see ``set_thread_count``."""
    before = set_thread_count(asked)
    try:
        yield
    finally:
        restore_thread_counts(before)
