"""The number of cores that this process may use, which on shared machines is far below the machine's."""

from __future__ import annotations

import os


def cores() -> int:
    """Return the least of the cores in this process's affinity, its container's quota, and its Slurm job's share."""
    import joblib  # loads NumPy

    granted = os.environ.get("SLURM_CPUS_ON_NODE", "")  # not every Slurm cluster binds its jobs to cores
    allowed = joblib.cpu_count()
    return max(1, min(allowed, int(granted))) if granted.isdecimal() else allowed
