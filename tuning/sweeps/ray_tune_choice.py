"""Decides whether a sweep runs through Ray Tune, in Ray's processes, or without Ray."""

from __future__ import annotations

import os
from typing import Literal

from raysim._core.machine.usable_cores import cores
from raysim._core.placement import IN_JOB, Placement
from raysim._core.plugin import ConfigError
from raysim._jobs.hardware_description import AS_PLACED, Hardware, runs_on_cluster_workers

from ..ray_tune import schedulers
from .sweep_config import SweepConfig

Route = Literal["either", "ray", "tune", "process"]
"""See ``JobWorkload.route``."""


def choose_route(
    block: SweepConfig, place: Placement, is_variant: bool = False, hardware: Hardware = AS_PLACED
) -> Route:
    """Return the route of a sweep.

    Args:
        block: the ``sweep`` block.
        place: the placement of its runs.
        is_variant: other searches run beside it, which Ray Tune's loop would hold up.
        hardware: that of its job, once it is chosen. A grid that gets several GPUs moves to Ray Tune.

    Raises:
        ConfigError: ``how`` is population, but the sweep needs Ray Tune.
    """
    feature = _feature_needing_ray_tune(block)
    if block.how == "population" and (feature or place.actors):
        feature = feature or f"an experiment with placement.actors={place.actors}"
        raise ConfigError(
            f"sweep.how is population, but {feature} needs Ray Tune. Write how: tune, or leave it out."
        )
    if feature:
        return "tune"
    if block.how == "tune":
        # Releases ran such a search in Ray's processes, whose actors can share cores. Ray Tune would refuse it.
        return "ray" if block.search == "adaptive" and _exceeds_local_cpus(place) else "tune"
    is_one_batch = block.search != "adaptive" and not is_variant
    if block.how == "auto" and is_one_batch and _is_distributed(block, place, hardware):
        return "tune"
    if runs_on_cluster_workers(place):
        return "ray"
    if block.how == "population" or block.gpus == 0:
        return "process"
    return "either"


def _feature_needing_ray_tune(block: SweepConfig) -> str:
    """Return the scheduler or search that only Ray Tune can run, in words; "" if there is none."""
    scheduler = schedulers.read(block.scheduler)
    if scheduler is not None:
        return f"the scheduler {getattr(scheduler, 'kind', type(scheduler).__name__.lower())}"
    if block.has_tune_searcher:
        return f"the search {getattr(block.search, 'kind', block.search)}"
    return ""


def _exceeds_local_cpus(place: Placement) -> bool:
    """Return whether a run is to train on this machine, and reserves more CPUs than it has."""
    if place.address is not None or IN_JOB in os.environ:
        return False
    return (place.actors * place.cpus_per_actor or place.process_cpus) > cores()


def _is_distributed(block: SweepConfig, place: Placement, hardware: Hardware) -> bool:
    """Return whether a sweep has actors, a cluster, several GPUs, or a share of one that the user has set."""
    if place.actors or block.gpus:
        return True
    if hardware.share:
        return runs_on_cluster_workers(place) or hardware.most * hardware.share > 1
    # Earlier releases wrote gpus: 0 into every folder, and gave each stack a whole GPU.
    is_as_released = place.device == "cuda" and block.gpus == 0
    return place.address is not None and not is_as_released
