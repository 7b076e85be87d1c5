"""What a trial reserves, and whether the cluster can hold it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import ray
from ray import tune

from raysim._actors import warm_actors
from raysim._actors.cluster import capacity, placement_groups, reservations
from raysim._actors.cluster.bundles import STRATEGY, Bundle, bundles_per_node
from raysim._core.machine.usable_cores import cores
from raysim._core.placement import Placement
from raysim._core.plugin import ConfigError
from raysim._jobs.hardware_description import AS_PLACED, Hardware

from ..sweeps.definition import SweepDefinition


def resources(definition: SweepDefinition, hardware: Hardware = AS_PLACED) -> Any:
    """Return what a trial reserves: part of this machine, or bundles for its driver, an empty one, and its actors."""
    place = definition.base.placement
    if place.actors == 0:
        hardware = replace(hardware, share=hardware.share or definition.block.gpus or 0.0)
        return tune.PlacementGroupFactory(hardware.bundles(place), strategy=STRATEGY)
    seeds = 1 if definition.one_trial_per_seed else len(definition.seeds)
    return tune.PlacementGroupFactory([{}, *(hardware.bundles(place) * seeds)], strategy=STRATEGY)


def join_cluster(definition: SweepDefinition, hardware: Hardware = AS_PLACED) -> None:
    """Join the sweep's cluster, or start Ray on this machine.

    Raises:
        ConfigError: no trial could ever be placed, or Ray does not start.
    """
    place = definition.base.placement
    if not ray.is_initialized() and place.address is None:  # Ray would start with as many as are requested
        require_capacity(
            definition, [{"CPU": float(cores()), "GPU": capacity.UNLIMITED}], "this machine", hardware
        )
    try:
        placement_groups.connect(place)
        warm_actors.release()
    except (RuntimeError, OSError) as error:  # includes its timeouts
        raise ConfigError(
            f"Ray does not start ({' '.join(str(error).split())}). See: raysim doctor"
        ) from None
    most = capacity.growth()
    if most is None:
        require_capacity(definition, [dict(node) for node in capacity.nodes()], "the cluster", hardware)
        return
    bundles = trial_bundles(definition, hardware)
    settings = _describe_trial_resources(definition, hardware)
    needs = f"A trial of this sweep needs {capacity.describe_bundles(bundles)} ({settings})"
    reservations.require_feasible_bundles(
        bundles,
        lambda _: (
            f"{needs}. The cluster {most}, but its types of nodes cannot hold that. Use fewer resources."
        ),
    )


def trial_bundles(definition: SweepDefinition, hardware: Hardware) -> list[Bundle]:
    """The bundles of a trial that reserve something, the largest first."""
    return sorted(
        filter(None, resources(definition, hardware).bundles), key=lambda bundle: -sum(bundle.values())
    )


def require_capacity(
    definition: SweepDefinition, nodes: list[dict[str, float]], where: str, hardware: Hardware = AS_PLACED
) -> None:
    """Refuse trials that could never be placed, since they would wait forever.

    Args:
        definition: the sweep.
        nodes: resources of each node.
        where: name of the cluster for the message.
        hardware: what the runs train on.

    Raises:
        ConfigError: the message gives the numbers.
    """
    bundles = trial_bundles(definition, hardware)
    why = _describe_trial_resources(definition, hardware)
    for kind in ("GPU", "CPU"):
        need, have = (sum(b.get(kind, 0.0) for b in some) for some in (bundles, nodes))
        if need > have + 1e-9:
            raise ConfigError(
                f"A trial of this sweep needs {need:g} {kind}s ({why}), but {where} has {have:g}. "
                f"{_advice_on_shortage(definition.base.placement, kind, have)}"
            )
    for bundle in bundles:
        node = next((n for n in nodes if bundles_per_node(bundle, n)), None)
        if node is None:
            raise ConfigError(
                f"A trial of this sweep needs {len(bundles)} bundles such as {bundle} ({why}), "
                "and no node has room for the last of them. Use fewer actors, or fewer resources for each."
            )
        for kind, amount in bundle.items():
            node[kind] -= amount


def _describe_trial_resources(definition: SweepDefinition, hardware: Hardware) -> str:
    place = definition.base.placement
    if not place.actors:
        return f"placement.threads={place.process_cpus}, sweep.gpus={hardware.share:g}"
    text = f"{place.actors} actors with cpus_per_actor={place.cpus_per_actor:g}"
    text += f" and gpus_per_actor={place.gpus_per_actor:g}" if place.gpus_per_actor else ""
    together = (
        ""
        if definition.one_trial_per_seed
        else f" for each of {len(definition.seeds)} seeds, which run together"
    )
    return text + (together if len(definition.seeds) > 1 else "")


def _advice_on_shortage(place: Placement, kind: str, have: float) -> str:
    if not place.actors:
        return "Use less, or join a larger cluster (placement.address)."
    if kind == "GPU" and have == 0:
        return "Leave gpus_per_actor at 0 to run on CPUs, or join a cluster with GPUs (placement.address)."
    field = "cpus_per_actor" if kind == "CPU" else "gpus_per_actor"
    return f"Use fewer actors, a smaller {field}, or 0 actors to compute in the trial's own process."
