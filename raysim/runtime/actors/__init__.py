"""The hosts of clients: one in this process, or client actors on Ray.

local_fleet.py        the interface of a run's fleet, and the fleet with one host in this process
ray_fleet.py          the fleet of client actors: assigns blocks, and moves clients' rows
actor_pool.py         starts, calls and replaces client actors
client_actor.py       a host in a Ray worker process
transport.py          sends calls and arrays through Ray, or through a socket and shared memory
between_nodes.py      brings large arrays to nodes and adds their sums, past the head; slices.py has the routes
loader_workers.py     lets the workers of loaders on an actor use the classes of the user's script
coordinator_actor.py  a run's coordinator in a Ray actor
waiting_actors.py     keeps actors alive for the next run
"""

from raysim.core.machine.imports import preload

preload("raysim.channel.answer", "raysim.rules")  # only a new actor gets here without torch
