"""A stage of ``prepare``: chooses the device, the backend and the block."""

from __future__ import annotations

import functools
import warnings
from collections.abc import Sequence
from typing import NamedTuple

from torch import nn

from raysim._clients.backend_choice import (
    backends_to_time,
    choose_execution,
    feasible_backends,
    with_memory_formats,
)
from raysim._clients.backends import backend_of
from raysim._clients.client_blocks import (
    Shards,
)
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._coordinator.audit.network_copy_check import require_faithful_copy
from raysim._coordinator.preparation.build_and_check_network import BuiltNetwork
from raysim._coordinator.preparation.build_client_networks import (
    ClientKindNetwork,
    build_client_kind_networks,
)
from raysim._coordinator.preparation.choose_device import RuleTrial, choose_device, device_from_placement
from raysim._coordinator.preparation.settings_from_checkpoint import ResumeChoices
from raysim._core.interfaces import Dataset
from raysim._core.warning_categories import TrainingWarning
from raysim._experiment.simulation import Simulation
from raysim.models.custom import has_user_network


class ExecutionChoices(NamedTuple):
    """How clients train, in the fields of ``PreparedExperiment``. ``kinds`` has their networks, if they differ."""

    device: str
    unused: str
    backend: str
    block: int
    backends: tuple[str, ...]
    kinds: list[ClientKindNetwork]


def choose_device_and_backend(
    sim: Simulation,
    dataset: Dataset,
    shards: Shards,
    networks: BuiltNetwork,
    resumed: ResumeChoices | None,
    try_rule: RuleTrial | None = None,
) -> ExecutionChoices:
    """Choose how clients train. A resumed run keeps its backend and block on the same kind of device."""
    given, module, network = networks
    device = device_from_placement(sim.placement)
    unused = ""
    if device == "auto":
        device, unused = choose_device(sim, module, network, dataset, shards, resumed, given, try_rule)
    kept = (resumed or ResumeChoices()).for_device(device)
    choose_backend = functools.partial(_choose_backend, sim, dataset, shards, device, resumed is not None)
    if kinds := build_client_kind_networks(sim, dataset, module, network, choose_backend, kept.kinds):
        largest = max(kinds, key=lambda each: each.network.P)
        return ExecutionChoices(
            device, unused, largest.backend, kept.block or largest.block, (largest.backend,), kinds
        )
    backend, block, backends = choose_backend(kept.backend and backend_of(kept.backend), given, network)
    if kept.backend and backend == backend_of(kept.backend):
        backend = kept.backend
    elif device == "cuda":
        backend, backends = _list_gpu_choices(sim, network, backend, backends)
    return ExecutionChoices(device, unused, backend, kept.block or block, tuple(backends), [])


def _list_gpu_choices(
    sim: Simulation, network: NetworkFunction, backend: str, backends: list[str]
) -> tuple[str, list[str]]:
    """Return the backend that a new run on a GPU takes without a timing, and the choices of a timing."""
    if backend == "fastest":
        return backend, with_memory_formats(backends, network)
    wanted = sim.placement.gpu_backend
    if sim.execution.form != "auto" or backend not in ("loop", "stacked") or wanted == "untimed":
        return backend, backends
    may_stack = not (network.hooked or network.loss.of_batch)
    choices = with_memory_formats(["loop", "stacked"] if may_stack else ["loop"], network)
    if wanted == "timed":
        return backend, choices
    backend = next((choice for choice in (wanted, backend_of(wanted)) if choice in choices), backend)
    return backend, [backend]


def _choose_backend(
    sim: Simulation,
    dataset: Dataset,
    shards: Shards,
    device: str,
    is_resumed: bool,
    begun: str | None,
    given: nn.Module,
    network: NetworkFunction,
) -> tuple[str, int, list[str]]:
    """Return a network's backend, its clients per block, and the backends to time; a resumed run keeps ``begun``."""
    cohort = sim.cohort_size(shards.number)
    backend, block = choose_execution(
        sim.execution,
        network,
        dataset,
        shards,
        sim.local,
        cohort,
        device,
        begun,
        sim.rule.waits,
        sim.placement.actors,
    )
    backends = [backend]
    if backend == "fastest":
        backends = feasible_backends(
            backends_to_time(network, device, sim.execution.precision), network, dataset, shards, device
        )
    if has_user_network(sim.model) and not sim.local.is_own and not is_resumed:
        network.checked_once(("copy",), lambda: require_faithful_copy(given, network, dataset))
        _warn_of_decay_on_unused_weights(sim, network.facts.unused)
    if network.hooked and backend not in ("own", "private"):  # an earlier release may have chosen another
        backends = ["loop"]
    if backends == ["loop"] and backend != "loop":
        backend, block = choose_execution(
            sim.execution, network, dataset, shards, sim.local, cohort, device, "loop"
        )
    return backend, block, backends


def _warn_of_decay_on_unused_weights(sim: Simulation, unused: Sequence[str]) -> None:
    """Warn of weight decay outside local training, which cannot know which parameters had a gradient."""
    parts = (sim.rule, *vars(sim.rule).values())
    if unused and any(getattr(part, "weight_decay", 0) for part in parts):
        warnings.warn(
            f"The model's parameter '{unused[0]}' gets no gradient, but the weight decay of {type(sim.rule).__name__} "
            "shrinks it. Freeze it with requires_grad_(False).",
            TrainingWarning,
            stacklevel=3,
        )
