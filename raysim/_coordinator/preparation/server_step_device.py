"""Choose where the server's optimiser takes its steps: on how many cores, or on the GPU of this process."""

from __future__ import annotations

from typing import Any

from raysim._clients.hardware import global_random_generators, gpu_memory, threads
from raysim._clients.hardware.fast_server_step import LARGE_MODEL, CoreStepper, DeviceStepper
from raysim._coordinator.prepare import PreparedExperiment
from raysim._coordinator.worker_group import LocalWorkerGroup, RunWorkerGroup
from raysim._core.machine.usable_cores import cores
from raysim._core.placement import Placement
from raysim._core.server_step import Stepper

KEPT = 3
"""Vectors that stay on a GPU between steps, at most: the model and two moments."""
IN_A_STEP = 8
"""Vectors on a GPU during a step: those that are kept, their copies, the gradient and a temporary."""


def make_server_step_runner(prepared: PreparedExperiment, worker_group: RunWorkerGroup) -> Stepper:
    """Return what takes the server's steps in a run. A GPU does if they need at most half of its memory."""
    simulation = prepared.simulation
    if prepared.P < LARGE_MODEL:
        return Stepper()
    if not isinstance(worker_group, LocalWorkerGroup):
        pool = getattr(worker_group, "pool", None)  # trials of a stack have none, and step side by side
        return CoreStepper(_coordinator_thread_count(pool, simulation.placement) if pool else 1)
    worker = worker_group.worker
    vector_bytes = 4 * prepared.P
    if IN_A_STEP * vector_bytes > (gpu_memory.usable_bytes(worker.device) or 0) // 2:
        return CoreStepper(threads.for_clients())
    if getattr(simulation.rule, "server", None) is not None:
        worker.on_device += KEPT * vector_bytes
    own_code = global_random_generators.contains_user_code([simulation.rule, simulation.probes])
    return DeviceStepper(threads.for_clients(), worker, keeps_model=not own_code)


def _coordinator_thread_count(pool: Any, placement: Placement) -> int:
    """Return the threads of a coordinator with client actors, which has reserved no CPUs for itself.

    It takes those of its actors on this node, which wait for the step, and so none of another run or trial. A node that
    offers Ray no CPUs, like the head of a cluster, has all of its cores for coordinators.
    """
    import ray

    if placement.threads:
        return placement.threads
    waiting = sum(pool.near)
    if waiting:
        return max(1, min(cores(), int(waiting * placement.cpus_per_actor)))
    here = ray.get_runtime_context().get_node_id()
    offered = any(node["Resources"].get("CPU") for node in ray.nodes() if node["NodeID"] == here)
    return threads.for_clients() if offered else cores()
