"""The memory limit of this process's container or Slurm job, which on shared machines is far below the machine's."""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

MEMBERSHIP = Path("/proc/self/cgroup")
CGROUPS = Path("/sys/fs/cgroup")


def limit() -> float:
    """Return the least limit in bytes of this process's control groups and its Slurm job; infinite if there is none."""
    limits = [_of_slurm()]
    for file in _limit_files():
        with contextlib.suppress(ValueError, OSError):  # "max" where there is none
            limits.append(float(int(file.read_text())))
    return min(limits)


def _limit_files() -> Iterator[Path]:
    """Yield the files of this process's control group and those above it, in both versions of cgroups."""
    groups = {"": "/", "memory": "/"}  # version 2 names no controller
    with contextlib.suppress(OSError, ValueError):
        for line in MEMBERSHIP.read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            groups |= dict.fromkeys(controllers.split(","), path)
    for controller, name in (("", "memory.max"), ("memory", "memory.limit_in_bytes")):
        own = PurePosixPath(groups[controller].lstrip("/"))
        yield from (CGROUPS / controller / group / name for group in (own, *own.parents))


def _of_slurm() -> float:
    """Not every Slurm cluster uses cgroups. Its variables are in MiB, and 0 stands for the whole node."""
    mebibytes = (
        _number("SLURM_MEM_PER_NODE")
        or _number("SLURM_MEM_PER_CPU") * _number("SLURM_CPUS_ON_NODE")
        or _number("SLURM_MEM_PER_GPU") * _number("SLURM_GPUS_ON_NODE")
    )
    return float(mebibytes << 20) or math.inf


def _number(variable: str) -> int:
    text = os.environ.get(variable, "")
    return int(text) if text.isdecimal() else 0
