"""What a run reserves on a Ray cluster, and how that is packed onto nodes.

Single runs, the workers of a job, Ray Tune's trials and ``raysim doctor`` all take their bundles from here.
"""

from __future__ import annotations

import math

from raysim._core.placement import Placement

Bundle = dict[str, float]
"""Amounts by resource, such as {"CPU": 1, "GPU": 0.5}, that one node must provide."""

STRATEGY = "PACK"
"""A run's bundles go to as few nodes as possible, since each node fetches the model in every round."""


def actors_per_bundle(placement: Placement) -> int:
    """Return how many client actors share a GPU; 1 on CPUs."""
    return math.floor(1 / placement.gpus_per_actor + 1e-9) if placement.gpus_per_actor else 1


def actor_bundles(placement: Placement) -> list[Bundle]:
    """Return one bundle per actor on CPUs, or one per GPU: Ray's own packing does not balance GPUs.

    If the actors do not fill the last GPU, its bundle has only what they need.
    """
    cpus, gpus = placement.cpus_per_actor, placement.gpus_per_actor
    if gpus == 0:
        return [{"CPU": cpus}] * placement.actors
    share = actors_per_bundle(placement)
    full, rest = divmod(placement.actors, share)
    last = [{"GPU": _exact_multiple(rest, gpus), "CPU": _exact_multiple(rest, cpus)}] if rest else []
    return [{"GPU": 1.0, "CPU": _exact_multiple(share, cpus)}] * full + last


def process_bundle(placement: Placement, gpus: float = 0.0, cpus: float = 1.0) -> Bundle:
    """Return the bundle of a run that trains in one process, without client actors.

    Args:
        placement: the run's placement.
        gpus: the share of a GPU that a job gives each process; 0 for a whole one if the device is "cuda".
        cpus: the CPUs that a job gives each process, unless the placement has ``threads``.
    """
    gpus = gpus or float(placement.device == "cuda")
    return {"CPU": float(placement.threads or cpus), **({"GPU": gpus} if gpus else {})}


def bundles_per_node(bundle: Bundle, node: dict[str, float]) -> int:
    """Return how many such bundles an otherwise empty node holds."""
    fits = (max(0, node.get(kind, 0)) / amount for kind, amount in bundle.items() if amount > 0)
    return math.floor(min(fits) + 1e-6)


def _exact_multiple(number: int, amount: float) -> float:
    """Return a multiple of an amount. Ray cuts amounts to four decimals, and 3 * 0.15 would lose the last one."""
    units = number * int(amount * 10_000)
    return next(x for x in (units / 10_000, (units + 1e-6) / 10_000) if int(x * 10_000) >= units)
