"""Say which hardware trains the clients when a run starts, and suggest how to use more."""

from __future__ import annotations

from collections.abc import Iterator

from raysim._clients.backends.block_size import without_work
from raysim._clients.hardware.gpu_choice import worth_gpu
from raysim._coordinator.preparation.device import gpus_around, has_usable_gpu, shared_gpus, written_for_gpu
from raysim._coordinator.prepare import Prepared
from raysim.rules.asynchronous import in_a_round


def computes(prepared: Prepared, kernels: list[dict[str, str]]) -> str:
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


def advice(prepared: Prepared, resumed: bool = False) -> Iterator[str]:
    """Yield advice on using idle GPUs and actors, one or two sentences per case.

    Args:
        prepared: the experiment.
        resumed: whether the run continues with blocks that it began with.
    """
    sim, place, gpus = prepared.simulation, prepared.simulation.placement, gpus_around()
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
        if written_for_gpu(sim) or worth_gpu(*work):
            field = "placement.gpus_per_actor=1" if place.actors else "placement.device=cuda"
            yield f"The clients are trained on CPUs; to use the {_gpus(gpus)} here, set {field}."
    elif prepared.device == "cuda" and not place.actors and min(gpus, cohort) > 1:
        number = min(gpus, cohort)
        yield f"One of {gpus} GPUs is used; for more, set placement.actors={number} and placement.gpus_per_actor=1."
    if text := shared_gpus(place, prepared.backend):
        yield text
    given, together = sim.execution.block, in_a_round(sim.rule, cohort)
    work_N = sim.local.work_of(setup.shards.sizes_N)
    if text := without_work(together, prepared.block, prepared.device, place.actors, given, resumed, work_N):
        yield text


def _gpus(number: int) -> str:
    return f"{number} GPUs" if number > 1 else "GPU"
