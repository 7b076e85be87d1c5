"""The work of a sweep: its runs in stacks, and the hardware for them."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator, Sequence

from raysim.core.plugin import ConfigError
from raysim.runtime.job_hardware import MOST_KINDS, ManyRuns, choose_hardware
from raysim.runtime.preparation.device import has_usable_gpu
from raysim.runtime.processes import AS_PLACED, Hardware, on_workers
from raysim.simulation import Simulation

from . import spaces
from .definition import SweepDefinition
from .population import stackable_groups
from .records import Run

Key = tuple[int, int]
"""Number of a configuration, and a seed."""


def stacks_of(
    definition: SweepDefinition, ended: Collection[Key], tell: Callable[[str], object] | None = None
) -> Iterator[Sequence[Key]]:
    """Yield the runs that have not ended, in stacks of at most ``chunk``, so that results are stored between them."""
    size = definition.block.chunk
    for seed in definition.seeds:
        keys = [(i, seed) for i in range(len(definition.points)) if (i, seed) not in ended]
        for group, reason in stackable_groups(
            [definition.simulation(definition.points[i], seed) for i, _ in keys]
        ):
            if tell and reason and len(group) == 1:
                tell(f"Not every run trains in a stack with others: {reason}.")
            yield from ([keys[k] for k in group[i : i + size]] for i in range(0, len(group), size))


def hardware_of(definition: SweepDefinition, kept: list[Run], tell: Callable[[str], object]) -> Hardware:
    """Return the hardware for the remaining runs of a sweep, and say what it is if there are GPUs."""
    block, place = definition.block, definition.base.placement
    ended = [run for run in kept if run.status != "failed"]
    is_asked = bool(block.gpus) or place.device == "cuda"
    is_complete = bool(definition.points) and len(ended) >= definition.total
    if is_complete or (is_released(kept) and not is_asked):
        return AS_PLACED
    if block.gpus == 0 and not is_asked and not place.actors:
        if has_usable_gpu():
            tell("The runs train on the CPU, since sweep.gpus is 0.")
        return Hardware("cpu")
    route = "either"
    if definition.how == "tune" or on_workers(place):
        route = "ray"
    elif block.how == "population" or block.gpus == 0:
        route = "process"
    seeds = 1 if definition.apart else len(definition.seeds)
    runs = min(max(1, (definition.total - len(ended)) // seeds), block.concurrent or definition.total)
    began_on = ended[-1].device if ended else ""
    return choose_hardware(
        ManyRuns(place, _all_stacks(definition), runs, route, block.gpus, began_on, seeds), tell
    )


def is_released(kept: list[Run]) -> bool:
    """Return whether a release began the sweep in which each run chose its own device. It goes on in that way."""
    return any(not run.device for run in kept if run.status != "failed")


def device_of_runs(definition: SweepDefinition, hardware: Hardware) -> str:
    """Return the kind of device on which the runs of a sweep train."""
    place = definition.base.placement
    return "cuda" if place.gpus_per_actor or "cuda" in (hardware.device, place.device) else "cpu"


def _all_stacks(definition: SweepDefinition) -> Iterator[list[Simulation]]:
    """Yield the experiments of every stack. For a search, draws stand for what it will propose."""
    if definition.apart:
        for keys in stacks_of(definition, ()):
            yield [definition.simulation(definition.points[i], seed) for i, seed in keys]
        return
    points = list(definition.known_points())
    if not definition.points:
        points += spaces.points(definition.spaces, definition.samples, definition.block.seed)[:MOST_KINDS]
    for point in points:
        with contextlib.suppress(ConfigError):  # a search may never draw this combination
            yield [definition.simulation(point)]
