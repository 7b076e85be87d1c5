"""Decides where the runs of a sweep, study or probe train: in this process, or on workers of Ray."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from raysim.core.placement import Placement
from raysim.runtime.launch import needs_actor

if TYPE_CHECKING:
    from raysim.simulation import Simulation


@dataclass(frozen=True)
class Hardware:
    """What the runs of a job train on; ``job_hardware.py`` chooses it.

    Args:
        device: that of all runs; "auto" leaves each its own.
        share: GPUs that Ray reserves for each process; 0 if the job needs no Ray for GPUs.
        cpus: CPUs that Ray reserves beside them, unless the placement has ``threads``.
    """

    device: str = "auto"
    share: float = 0.0
    cpus: float = 1.0

    def place_run(self, simulation: Simulation) -> Simulation:
        """Return an experiment on this device."""
        if self.device == "auto":
            return simulation
        return simulation.replaced(placement=replace(simulation.placement, device=self.device))

    def bundle(self, placement: Placement) -> dict[str, float]:
        """Return what Ray reserves for a process that trains."""
        gpus = self.share or float(placement.device == "cuda")
        return {"CPU": float(placement.threads or self.cpus), **({"GPU": gpus} if gpus else {})}


AS_PLACED = Hardware()
"""Every run goes by its own placement."""


class Processes(Protocol):
    """Processes that train."""

    room: float
    """How many calls can run at once."""

    def each(self, calls: Sequence[Callable[[], Any]]) -> Iterator[tuple[int, Any]]:
        """Make calls, and yield the position and the result of each as it ends."""
        ...


class _Here:
    room = 1.0

    def each(self, calls: Sequence[Callable[[], Any]]) -> Iterator[tuple[int, Any]]:
        return enumerate(call() for call in calls)


HERE: Processes = _Here()
"""This process, which makes one call after the other."""


def on_workers(placement: Placement, hardware: Hardware = AS_PLACED) -> bool:
    """Return whether runs train in processes of Ray, each with its own room."""
    return not placement.actors and (hardware.share > 0 or needs_actor(placement, None))


@contextlib.contextmanager
def processes(
    placement: Placement,
    tell: Callable[[str], object] | None,
    hardware: Hardware = AS_PLACED,
    folder: Path | str | None = None,
) -> Iterator[Processes]:
    """Yield the processes that train. Runs with actors start from this process, and reserve their own room.

    Args:
        placement: that of the runs.
        tell: called with progress messages.
        hardware: what each process needs.
        folder: where the calls write their runs, if they do. A path binds them to this node.
    """
    if not on_workers(placement, hardware):
        yield HERE
        return
    from raysim.runtime.cluster import driver_node, placement_groups, workers  # import Ray

    placement_groups.connect(placement)
    with driver_node.serve_files() as driver:
        there = workers.Workers(
            placement, hardware.bundle(placement), driver, tell or (lambda _: None), folder
        )
        with contextlib.closing(there):
            yield there
