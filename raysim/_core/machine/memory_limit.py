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
    limits = [_slurm_memory_limit()]
    for file in _cgroup_limit_files():
        with contextlib.suppress(ValueError, OSError):  # "max" where there is none
            limits.append(float(int(file.read_text())))
    return min(limits)


def _cgroup_limit_files() -> Iterator[Path]:
    """Yield the files of this process's control group and those above it, in both versions of cgroups."""
    groups = {"": "/", "memory": "/"}  # version 2 names no controller
    with contextlib.suppress(OSError, ValueError):
        for line in MEMBERSHIP.read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            groups |= dict.fromkeys(controllers.split(","), path)
    for controller, name in (("", "memory.max"), ("memory", "memory.limit_in_bytes")):
        own = PurePosixPath(groups[controller].lstrip("/"))
        yield from (CGROUPS / controller / group / name for group in (own, *own.parents))


def _slurm_memory_limit() -> float:
    """Not every Slurm cluster uses cgroups. Its variables are in MiB, and 0 stands for the whole node."""
    mebibytes = (
        _int_from_environment("SLURM_MEM_PER_NODE")
        or _int_from_environment("SLURM_MEM_PER_CPU") * _int_from_environment("SLURM_CPUS_ON_NODE")
        or _int_from_environment("SLURM_MEM_PER_GPU") * _int_from_environment("SLURM_GPUS_ON_NODE")
    )
    return float(mebibytes << 20) or math.inf


def _int_from_environment(variable: str) -> int:
    text = os.environ.get(variable, "")
    return int(text) if text.isdecimal() else 0
