"""Client actors on several nodes, all in this process. Only Ray's calls and its object store are replaced.

As Ray's, the store brings an object to a node once, and makes it read-only. The nodes' direct connections are real, on
the loopback interface. The bytes of both are counted.
"""

import copy
import pickle
import threading
from collections import Counter
from dataclasses import dataclass
from types import SimpleNamespace

import numpy as np
import ray
from ray.exceptions import RayActorError

from raysim._actors import actor_pool
from raysim._actors.client_actor import ClientActor
from raysim._actors.cluster import placement_groups, ray_internals
from raysim._actors.gloo_links import NodeLink
from raysim._actors.ray_worker_group import RayWorkerGroup
from raysim._core.placement import Placement

HEAD = "head"
INLINE = 100_000
SEND = NodeLink._send


@dataclass(eq=False)
class Object:
    """A reference, which knows its value or error, its size, and the nodes that have it."""

    value: object
    size: int
    nodes: list

    def __deepcopy__(self, _):
        return self


def frozen(value):
    """Return the bytes of the arrays in a value, and make them read-only."""
    if isinstance(value, np.ndarray):
        value.flags.writeable = False
        return value.nbytes
    inside = vars(value) if type(value).__name__ == "Partial" else value
    inside = list(inside.values()) if isinstance(inside, dict) else inside
    return sum(map(frozen, inside)) if isinstance(inside, (list, tuple)) else 0


class Handle:
    """An actor on a node."""

    def __init__(self, cluster, node):
        self.cluster, self.place, self.actor, self.dead = cluster, node, ClientActor(), False

    def __getattr__(self, name):
        def call(results):
            return SimpleNamespace(
                remote=lambda *given: self.cluster.call(self, name, given, results),
                options=lambda num_returns: call(num_returns),
            )

        return call(1)


class Cluster:
    """A head without actors, and some nodes. ``patch`` is a monkeypatch.

    Attributes:
        links: bytes by (from, to).
        before_call: is called with the actor and the name of the method.
    """

    def __init__(self, patch, nodes, each=1):
        self.places = [f"node {number}" for number in range(nodes) for _ in range(each)]
        self.links, self.here, self.before_call = Counter(), HEAD, lambda *_: None
        self.draining = {}
        self.counting, self.links_setting = threading.Lock(), "auto"
        replaced = {
            "put": self.put,
            "get": self.get,
            "wait": lambda references, **_: (references, []),
            "kill": lambda _: None,
            "nodes": list,
            "ObjectRef": Object,
            "is_initialized": lambda: True,
            "get_runtime_context": lambda: SimpleNamespace(
                get_node_id=lambda: self.here, get_actor_id=lambda: None
            ),
        }
        for name, value in replaced.items():
            patch.setattr(ray, name, value)
        patch.setattr(ray.util, "get_node_ip_address", lambda: "127.0.0.1")
        patch.setattr(ray_internals, "draining_nodes", lambda: self.draining, raising=False)
        patch.setattr(NodeLink, "_send", lambda *given: self.send(*given))
        patch.setattr(ray.util, "get_current_placement_group", lambda: None)
        patch.setattr(placement_groups, "patience", lambda _: 1.0)
        patch.setattr(placement_groups, "inline_bytes", lambda: INLINE)
        patch.setattr(actor_pool, "start", lambda _, __, i: Handle(self, self.places[i]))
        patch.setattr(RayWorkerGroup, "start", lambda setup, *_: self.fleet(setup))

    @property
    def placement(self):
        return Placement(actors=len(self.places), links=self.links_setting)

    def fleet(self, setup):
        reserved = SimpleNamespace(actors=(), again=False, release=lambda: None)
        return RayWorkerGroup(setup, actor_pool.ActorPool(setup, self.placement, print, reserved))

    def send(self, link, tensors, rank):
        names, tensors = [HEAD, *dict.fromkeys(self.places)], list(tensors)
        with self.counting:
            self.links[names[link.rank], names[rank]] += sum(each.nbytes for each in tensors)
        return SEND(link, tensors, rank)

    def put(self, value):
        if type(value).__module__.startswith("raysim"):  # the experiment, which unpickling unwraps
            value = pickle.loads(ray.cloudpickle.dumps(value))
        value = copy.deepcopy(value)
        return Object(value, frozen(value), [self.here])

    def get(self, references, timeout=None):
        if isinstance(references, list):
            return list(map(self.get, references))
        if isinstance(references.value, Exception):
            raise references.value
        if self.here not in references.nodes:
            with self.counting:
                self.links[references.nodes[0], self.here] += references.size
            references.nodes.append(self.here)
        return references.value

    def call(self, handle, name, given, results):
        self.before_call(handle, name)
        self.here = handle.place
        try:
            if handle.dead:
                if handle.actor.link:  # as the end of its process would
                    handle.actor.link.close()
                    handle.actor.link = None
                raise RayActorError
            value = getattr(handle.actor, name)(*(self.get(a) if isinstance(a, Object) else a for a in given))
            made = [self.put(each) for each in (value if results > 1 else [value])]
        except Exception as error:
            made = [Object(error, 0, [])] * results
        self.here = HEAD
        return made if results > 1 else made[0]

    def sent(self, node):
        return sum(size for (source, _), size in self.links.items() if source == node)

    def received(self, node):
        return sum(size for (_, target), size in self.links.items() if target == node)
