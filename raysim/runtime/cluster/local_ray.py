"""Start a Ray for this process alone: with the cores and GPUs that it may use, and silent beyond this machine."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import ray
from ray._private import ray_constants, services

from raysim.core.cores import cores

DIRECT = "RAY_max_direct_call_object_size"
"""Ray's limit in bytes for arguments and results that travel with a call. With a model of 200 KB a call takes half the
time that way as through the object store, so a Ray started here gets 1 MB instead of 100 KB."""

_started: list[str] = []


def start(cpus: int = 1) -> None:
    """Start Ray and join it.

    Args:
        cpus: the least number of CPUs that it counts; it has one for each core otherwise.
    """
    import torch

    # With Ray's default of 15, clients would run after every other program of the machine.
    os.environ.setdefault("RAY_worker_niceness", "0")
    # Ray would free objects once a second, and its store would hold the models and sums of two rounds.
    os.environ.setdefault("RAY_free_objects_batch_size", "1")
    os.environ.setdefault(DIRECT, str(1 << 20))
    # Ray would also count Apple's GPU, and NVIDIA's beside a torch that cannot use them.
    gpus = torch.cuda.device_count() if torch.cuda.is_available() else 0
    quiet = {"log_to_driver": False, "logging_level": logging.ERROR}
    with _on_this_machine_only():
        ray.init(
            address="local", num_cpus=max(cpus, cores()), num_gpus=gpus, include_dashboard=False, **quiet
        )
    _started.append(ray.get_runtime_context().gcs_address)


def started_here() -> bool:
    """Return True if the joined Ray is one that ``start`` started."""
    return ray.is_initialized() and ray.get_runtime_context().gcs_address in _started


@contextmanager
def _on_this_machine_only() -> Iterator[None]:
    """Keep a Ray that starts within this context to this machine; Ray has no arguments for that.

    It listens on 127.0.0.1 only, unless the environment decides otherwise. And it starts no API server: without a
    dashboard that process only gathers usage statistics, for which it asks the metadata services of three clouds even
    when statistics are turned off.
    """
    constants: Any = ray_constants
    before = getattr(constants, "ENABLE_RAY_CLUSTER", True), services.start_api_server
    constants.ENABLE_RAY_CLUSTER = before[0] and "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER" in os.environ
    services.start_api_server = lambda *_, **__: (None, None)  # as when it fails to start
    try:
        yield
    finally:
        constants.ENABLE_RAY_CLUSTER, services.start_api_server = before
