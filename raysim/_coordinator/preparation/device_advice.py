"""Say which hardware trains the clients when a run starts, and suggest how to use more."""

from __future__ import annotations

from collections.abc import Iterator

from raysim._clients.backends.block_size import idle_actor_advice
from raysim._clients.hardware.gpu_or_cpu_choice import is_gpu_worthwhile
from raysim._coordinator.preparation.choose_device import (
    count_available_gpus,
    gpu_sharing_advice,
    has_usable_gpu,
    is_user_code_written_for_gpu,
)
from raysim._coordinator.prepare import PreparedExperiment
from raysim.rules.asynchronous import max_parallel_clients


def describe_training_hardware(prepared: PreparedExperiment, kernels: list[dict[str, str]]) -> str:
    """Describe the hardware that trains the clients, such as "on 2 actors, CPU".

    Args:
        prepared: the experiment.
        kernels: facts about each process that trains (see ``_clients/hardware/hardware_fingerprint.py``).
    """
    place = prepared.simulation.placement
    if not place.actors:
        name = kernels[0].get("gpu") if kernels else None
        return f"on the GPU ({name or 'CUDA'})" if prepared.device == "cuda" else "on the CPU"
    actors = f"on {place.actors:,} actor{'s' * (place.actors > 1)}"
    if not place.gpus_per_actor:
        return f"{actors}, CPU"
    share = "a GPU" if place.gpus_per_actor == 1 else f"{place.gpus_per_actor:g} GPU"
    return f"{actors} with {share}{' each' * (place.actors > 1)}"


def idle_hardware_advice(prepared: PreparedExperiment, resumed: bool = False) -> Iterator[str]:
    """Yield advice on using idle GPUs and actors, one or two sentences per case.

    Args:
        prepared: the experiment.
        resumed: whether the run continues with blocks that it began with.
    """
    sim, place, gpus = prepared.simulation, prepared.simulation.placement, count_available_gpus()
    setup, cohort = prepared.setup, prepared.cohort
    if prepared.unused:
        yield prepared.unused
    elif (
        prepared.device == "cpu"
        and gpus
        and place.device == "auto"
        and (place.actors or not has_usable_gpu())
    ):
        work = prepared.network, setup.dataset, setup.shards, sim.local, cohort, sim.execution
        if is_user_code_written_for_gpu(sim) or is_gpu_worthwhile(*work):
            field = "placement.gpus_per_actor=1" if place.actors else "placement.device=cuda"
            yield f"The clients are trained on CPUs; to use the {_format_gpu_count(gpus)} here, set {field}."
    elif prepared.device == "cuda" and not place.actors and min(gpus, cohort) > 1:
        number = min(gpus, cohort)
        yield f"One of {gpus} GPUs is used; for more, set placement.actors={number} and placement.gpus_per_actor=1."
    if text := gpu_sharing_advice(place, prepared.backend):
        yield text
    given, together = sim.execution.block, max_parallel_clients(sim.rule, cohort)
    work_N = sim.local.work_of(setup.shards.sizes_N)
    if text := idle_actor_advice(
        together, prepared.block, prepared.device, place.actors, given, resumed, work_N
    ):
        yield text


def _format_gpu_count(number: int) -> str:
    return f"{number} GPUs" if number > 1 else "GPU"
