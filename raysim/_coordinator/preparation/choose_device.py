"""Choose the device that clients train on, and find the GPUs that a run could use."""

from __future__ import annotations

import math
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import torch
from torch import nn

from raysim._clients.backends.gradient_check import device_failure_reason
from raysim._clients.client_blocks import Shards
from raysim._clients.hardware import gpu_memory
from raysim._clients.hardware.gpu_or_cpu_choice import is_gpu_worthwhile
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.user_training.detect_gpu_code import refers_to_gpu
from raysim._coordinator.preparation.settings_from_checkpoint import ResumeChoices
from raysim._core.interfaces import Dataset
from raysim._core.machine import portable_kernels
from raysim._core.match_function_arguments import DEVICE
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError, Schedule
from raysim._core.user_training_components import FIELDS
from raysim._experiment.storage.effects_of_field_changes import top_level_field
from raysim._report.column_formatting import format_data_size

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

TRIED = ("data", "partition", "model", "loss", "evaluation", "stop", "loggers", "public")
"""Fields whose custom code is tested on the GPU before a run, finds its device, or never runs there."""
NEVER_TRIED = ("local.train", "execution", "placement")
"""Fields whose custom code a short trial says nothing about. A training function runs where it is written for."""
RuleTrial = Callable[["Simulation"], str]
"""``why_rule_may_fail_on_gpu``. Callers pass it in, since it prepares an experiment itself."""
MPS = ("CUDA_MPS_PIPE_DIRECTORY", "/tmp/nvidia-mps")
"""Environment variable and default folder of NVIDIA's Multi-Process Service."""


# ---- choosing --------------------------------------------------------------------------------------------------------


def device_from_placement(place: Placement) -> str:
    """Return the device of the clients, "cpu" or "cuda", or "auto" if it depends on the experiment.

    Raises:
        ConfigError: the experiment needs a GPU in this process, and torch sees none.
    """
    if place.actors:
        return "cuda" if place.gpus_per_actor > 0 else "cpu"
    if place.device == "cuda" and not torch.cuda.is_available():
        raise ConfigError(
            f"Placement.device is 'cuda', but {gpu_memory.explain_missing_gpu()}. Use device: cpu, "
            "or see `raysim doctor`."
        )
    return place.device


def choose_device(
    simulation: Simulation,
    module: nn.Module,
    network: NetworkFunction,
    dataset: Dataset,
    shards: Shards,
    resumed: ResumeChoices | None,
    given: nn.Module | None = None,
    try_rule: RuleTrial | None = None,
) -> tuple[str, str]:
    """Choose between this process's GPU and its CPUs, as ``Placement.device`` describes.

    Args:
        simulation: the experiment.
        module: the experiment's network.
        network: the network as a pure function.
        dataset: the experiment's data.
        shards: each client's examples.
        resumed: the choices of a run that continues; None for a new run.
        given: the network as the model has built it.
        try_rule: without it, a rule or optimiser of the user's keeps the run on the CPU.

    Returns:
        "cpu" or "cuda", and advice if a GPU would be worth using but is not used.
    """
    if not has_usable_gpu() or portable_kernels.ACTIVE:
        return "cpu", ""
    if resumed:
        return ("cuda" if resumed.began_on_gpu else "cpu"), ""
    cohort = simulation.cohort_size(shards.number)
    is_meant = is_user_code_written_for_gpu(simulation, given)
    if not (
        is_meant
        or is_gpu_worthwhile(network, dataset, shards, simulation.local, cohort, simulation.execution)
    ):
        return "cpu", ""
    reason = reason_to_avoid_gpu(simulation, module, network, dataset, shards, is_meant, try_rule)
    if not reason:
        return "cuda", ""
    return (
        "cpu",
        f"The GPU is not used: {reason.rstrip('.')}. Set placement.device=cuda to use it anyway.",
    )


def reason_to_avoid_gpu(
    sim: Simulation,
    module: nn.Module,
    network: NetworkFunction,
    dataset: Dataset,
    shards: Shards,
    is_meant: bool,
    try_rule: RuleTrial | None = None,
) -> str:
    """Return why an experiment should avoid this process's GPU, or "".

    ``is_meant`` is from ``is_user_code_written_for_gpu``.
    """
    untried = _components_untested_on_gpu(sim, is_meant)
    for where in untried:
        if not try_rule or where.startswith(NEVER_TRIED):
            return f"{where} has code of your own, which may need the CPU"
    reason = _gpu_busy_reason() or device_failure_reason("cuda", module, network, dataset, shards)
    if reason or not (untried and try_rule):
        return reason
    tried = [getattr(sim, top_level_field(where)) for where in untried]
    return network.checked_once(("rule", *map(type, tried), repr(tried)), lambda: try_rule(sim))


def is_user_code_written_for_gpu(simulation: Simulation, given: nn.Module | None = None) -> bool:
    """Return whether the user's training would take a GPU in plain PyTorch, however little work it has.

    That is so if the network, the loss or the training function names one, or if the function asks for a device.

    Args:
        simulation: the experiment.
        given: the network as the model has built it; None to judge by the model's code.
    """
    if simulation.execution.form == "fused":
        return False
    code: list[Any] = [simulation.model if given is None else given, simulation.loss]
    if train := simulation.local.train:
        if DEVICE in train.filled_parameters().needed:
            return True
        code += [train.code(), simulation.data]  # a ClientApp of Flower is among the data
    return any(map(refers_to_gpu, code))


def has_usable_gpu() -> bool:
    """Return whether torch sees a GPU that this process may use.

    Ray does not hide GPUs from tasks and actors that request none, so all trials of a sweep would use the first one.
    """
    ray = sys.modules.get("ray")
    if ray is not None and ray.is_initialized():
        context = ray.get_runtime_context()
        if context.worker.mode == ray.WORKER_MODE and not context.get_accelerator_ids()["GPU"]:
            return False
    return torch.cuda.is_available()


def _components_untested_on_gpu(simulation: Simulation, is_meant: bool) -> list[str]:
    """Return the paths of the custom parts that may create tensors on the CPU.

    A schedule only returns a number. If the script ``is_meant`` for a GPU, so is its training code.
    """
    from raysim._experiment import config

    safe = list(TRIED)
    if is_meant:
        safe += [
            f"local.{name}"
            for kind, name in FIELDS.items()
            if isinstance(getattr(simulation.local, name), kind)
        ]
    is_safe = lambda where: any(f"{where}.".startswith(f"{field}.") for field in safe)
    parts = (part for part in config.own_parts(simulation) if not isinstance(part.instance, Schedule))
    return [part.where for part in parts if not is_safe(part.where)]


def _gpu_busy_reason() -> str:
    """Return a reason to avoid the GPU if other programs use its memory."""
    try:
        free, total = gpu_memory.available_gpu_bytes()
        if 2 * free < total:  # an earlier run may not have been collected yet
            gpu_memory.empty_cache()
            free, total = gpu_memory.available_gpu_bytes()
    except RuntimeError:  # another process uses it exclusively
        return "another process reserves it"
    return (
        f"only {format_data_size(8 * free)} of its {format_data_size(8 * total)} are free"
        if 2 * free < total
        else ""
    )


# ---- GPUs at hand ----------------------------------------------------------------------------------------------------


def gpu_sharing_advice(place: Placement, backend: str = "") -> str:
    """Return advice if several actors share a GPU unnecessarily.

    Args:
        place: the placement.
        backend: the backend; "loop" leaves a GPU idle so often that another process can use it.
    """
    sharing = math.floor(1 / place.gpus_per_actor + 1e-9) if place.gpus_per_actor else 1
    if min(sharing, place.actors) < 2 or backend == "loop" or has_nvidia_mps():
        return ""
    return (
        f"{min(sharing, place.actors)} actors share a GPU and take turns on it. One actor for each GPU is faster "
        "(placement.gpus_per_actor=1), unless NVIDIA's Multi-Process Service (MPS) runs on its machine."
    )


def has_nvidia_mps() -> bool:
    """Return whether NVIDIA's Multi-Process Service, which lets processes share a GPU, seems to run here."""
    variable, default = MPS
    return Path(os.environ.get(variable, default), "control").exists()


def count_available_gpus() -> int:
    """Return the number of GPUs of the cluster, or of this machine, without those here that torch cannot use."""
    ray = sys.modules.get("ray")
    if ray is None or not ray.is_initialized():
        return torch.cuda.device_count() if torch.cuda.is_available() else 0
    hidden = os.environ.get("CUDA_VISIBLE_DEVICES") == ""  # by Ray, from an actor that has reserved none
    usable = torch.backends.cuda.is_built() if hidden else torch.cuda.is_available()
    here = ray.get_runtime_context().get_node_id()
    nodes = [node for node in ray.nodes() if node["Alive"] and (usable or node["NodeID"] != here)]
    return int(sum(node["Resources"].get("GPU", 0) for node in nodes))
