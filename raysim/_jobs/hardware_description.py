"""The device, GPU share and number of processes that the runs of a sweep, study or search of regimes use."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from raysim._actors.cluster.bundles import Bundle, actor_bundles, process_bundle
from raysim._coordinator.launch import needs_coordinator_actor
from raysim._core.placement import Placement

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation


@dataclass(frozen=True)
class Hardware:
    """What the runs of a job train on; ``hardware_choice.py`` chooses it.

    Args:
        device: that of all runs; "auto" leaves each its own.
        share: GPUs that Ray reserves for each process; 0 if the job needs no Ray for GPUs.
        cpus: CPUs that Ray reserves beside them, unless the placement has ``threads``.
        most: the most processes that train at once; 0 if the runs start from this process.
        is_local: they are on this machine, without Ray.
        gpu_backends: what a timing has chosen, by ``network_label``; None if the job has not considered one.
    """

    device: str = "auto"
    share: float = 0.0
    cpus: float = 1.0
    most: int = 0
    is_local: bool = False
    gpu_backends: tuple[tuple[str, str], ...] | None = None

    def with_device_applied(self, simulation: Simulation) -> Simulation:
        """Return an experiment on this device, and with the job's backend for it."""
        changes: dict[str, Any] = {} if self.device == "auto" else {"device": self.device}
        if self.gpu_backends is not None:
            changes["gpu_backend"] = dict(self.gpu_backends).get(network_label(simulation), "untimed")
        return (
            simulation.replaced(placement=replace(simulation.placement, **changes)) if changes else simulation
        )

    def bundles(self, placement: Placement) -> list[Bundle]:
        """Return what Ray reserves for one run or stack: for its process, or for its client actors."""
        if placement.actors:
            return actor_bundles(placement)
        return [process_bundle(placement, self.share, self.cpus)]

    def device_of(self, placement: Placement) -> str:
        """Return the kind of device on which runs with a placement train."""
        return "cuda" if placement.gpus_per_actor or "cuda" in (self.device, placement.device) else "cpu"


AS_PLACED = Hardware()
"""Every run goes by its own placement."""


def network_label(simulation: Simulation) -> str:
    """Return a text for an experiment's model that is the same in all processes. Only speed depends on it."""
    return re.sub(r" at 0x\w+", "", repr(simulation.model))


def runs_on_cluster_workers(placement: Placement) -> bool:
    """Return whether runs without client actors train on a cluster."""
    return not placement.actors and needs_coordinator_actor(placement, None)
