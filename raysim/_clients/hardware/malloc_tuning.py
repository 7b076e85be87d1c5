"""Let the C library reuse freed memory while clients train.

Every step allocates and frees the same large tensors. By default glibc returns them to the system, which then clears
their pages again in the next step: a fifth of the time of a round of ResNet-18. Other C libraries are left as they are.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import math
import os
import platform
import sys
from collections.abc import Iterator
from pathlib import Path

MB = 1 << 20
TRIM_THRESHOLD, TOP_PAD, MMAP_THRESHOLD = -1, -2, -3  # see mallopt(3)
REUSING = {MMAP_THRESHOLD: 128 * MB, TRIM_THRESHOLD: 1024 * MB, TOP_PAD: 64 * MB}
"""Limits in bytes: largest block taken from the heap, free memory kept by the heap, and by threads' heaps."""
USUAL = {MMAP_THRESHOLD: 32 * MB, TRIM_THRESHOLD: 64 * MB, TOP_PAD: MB // 8}
"""The limits that glibc adopts by itself in a process that frees large blocks."""
GROWTH = 8 * MB
"""Of a process, from which a collection of garbage is worth its tenth of a second."""
_least = math.inf  # resident bytes, since ``release_memory_if_grown`` last collected
_OPEN: list[None] = []  # the contexts of ``reusing_memory``


def _load_glibc() -> ctypes.CDLL | None:
    """Return the C library, unless it is another one or the user has tuned it."""
    tuned = any(name.startswith("MALLOC_") and name.endswith("_") for name in os.environ)
    tuned = tuned or "glibc.malloc" in os.environ.get("GLIBC_TUNABLES", "")
    return ctypes.CDLL(None) if platform.libc_ver()[0] == "glibc" and not tuned else None


def retain_freed_memory() -> None:
    """Keep freed memory for later allocations from now on."""
    if library := _load_glibc():
        for parameter, value in REUSING.items():
            library.mallopt(parameter, value)


def release_freed_memory() -> None:
    """Return to the system what is no longer in use, such as the copies of a large network after its checks."""
    gc.collect()  # networks refer to themselves
    release_free_heap()


@contextlib.contextmanager
def release_memory_if_grown() -> Iterator[None]:
    """Give memory back after the context, if the process has grown in it and in earlier ones.

    Python collects garbage by the number of objects, not by their bytes. After torch's import, a cycle that holds a
    data set or a figure would survive many jobs.
    """
    global _least
    _least = min(_least, resident())
    try:
        yield
    finally:
        if resident() > _least + GROWTH:
            release_freed_memory()
            _least = resident()


def resident() -> int:
    """Return the bytes of this process's resident memory, or its peak where the system does not report them."""
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        import resource

        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak * (1 if sys.platform == "darwin" else 1024)


def release_free_heap() -> None:
    """Return the heap's free pages to the system."""
    if library := _load_glibc():
        library.malloc_trim(0)


@contextlib.contextmanager
def reusing_memory() -> Iterator[None]:
    """Keep freed memory within the context, and return it to the system after the outermost one."""
    retain_freed_memory()
    _OPEN.append(None)
    try:
        yield
    finally:
        _OPEN.pop()
        if not _OPEN and (library := _load_glibc()):
            for parameter, value in USUAL.items():
                library.mallopt(parameter, value)
            library.malloc_trim(0)
