"""Connects all nodes of a cluster directly, for ``raysim doctor``. Arguments: ADDRESS and ``Placement.links``."""

from __future__ import annotations

import functools
import json
import os
import sys
from typing import Any

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from raysim._actors.client_actor import ClientActor
from raysim._actors.cluster import placement_groups
from raysim._actors.gloo_links import LinkError
from raysim._actors.node_transfers import BetweenNodes, uses_tls
from raysim._core.placement import Placement


def try_links(placement: Placement) -> dict[str, Any]:
    """Return the number of nodes, and why they cannot connect or else "". It takes no CPU of the cluster."""
    placement_groups.connect(placement)
    nodes = [node["NodeID"] for node in ray.nodes() if node["Alive"]]
    if placement.links == "auto" and uses_tls():
        return {"nodes": len(nodes), "error": "off, since Ray uses TLS and they are not encrypted"}

    def start(node: str) -> Any:
        strategy: Any = NodeAffinitySchedulingStrategy(node, soft=False)
        return ray.remote(num_cpus=0, scheduling_strategy=strategy)(ClientActor).remote()

    here = ray.get_runtime_context().get_node_id()
    between = BetweenNodes(
        functools.partial(ray.get, timeout=placement_groups.START), placement, lambda _: None
    )
    between.reset({node: [start(node)] for node in nodes if node != here})
    try:
        between.connect()
    except LinkError as error:
        cause = getattr(error, "cause", error)  # Ray wraps the errors of actors
        return {"nodes": len(nodes), "error": f"the nodes cannot connect: {cause}"}
    return {"nodes": len(nodes), "error": ""}


if __name__ == "__main__":
    found = try_links(Placement(address=sys.argv[1], links=sys.argv[2]))
    sys.stdout.write(f"FOUND{json.dumps(found)}\n")
    sys.stdout.flush()
    ray.shutdown()
    os._exit(0)  # a thread may still be waiting in gloo
