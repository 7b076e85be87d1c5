"""Several hosts in this process: client actors and their fleet as they are, called directly and not through Ray."""

from dataclasses import replace

import numpy as np

from raysim import Placement
from raysim._actors.actor_pool import ActorPool
from raysim._actors.client_actor import ClientActor
from raysim._actors.ray_worker_group import RayWorkerGroup


class Direct:
    """An actor whose methods run at once; ``actor.method.remote(...)`` is their result."""

    def __init__(self, setup):
        data = setup.dataset
        arrays = (data.x_train, data.y_train, data.x_test, data.y_test)
        light = replace(data, **dict.fromkeys(("x_train", "y_train", "x_test", "y_test"), np.empty(0)))
        self.actor = ClientActor(replace(setup, dataset=light), 1, 0, *arrays)

    def __getattr__(self, name):
        method = getattr(self.actor, name)

        class Call:
            remote = staticmethod(method)
            options = staticmethod(lambda **_: Call)

        return Call


class DirectPool(ActorPool):
    """A pool of such actors."""

    def __init__(self, setup, number):
        self.lines, self.near = [None] * number, [True] * number
        self.nodes, self.heavy = [""] * number, False
        self.kernels, self.backend = [], setup.backend
        self.absent, self.placement = {}, Placement()
        self.actors = [Direct(setup) for _ in range(number)]

    def get(self, refs, timeout=None):
        return refs


def Hosts(setup, number):
    """A fleet of such actors: how clients are dealt out, moved, mixed and saved is that of actors on Ray."""
    return RayWorkerGroup(setup, DirectPool(setup, number))
