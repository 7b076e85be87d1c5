"""The workers of clients: one in this process, or client actors on Ray.

worker_group.py       the interface of a run's worker group, and the worker group with one worker in this process
ray_worker_group.py   the worker group of client actors: assigns blocks, and moves clients' rows
actor_pool.py         starts, calls and replaces client actors
client_actor.py       a worker in a Ray worker process
transport.py          sends calls and arrays through Ray, or through a socket and shared memory
between_nodes.py      brings large arrays to nodes and adds their sums, past the head; column_slices.py has the routes
loader_workers.py     lets the workers of loaders on an actor use the classes of the user's script
coordinator_actor.py  a run's coordinator in a Ray actor
warm_actors.py        keeps actors alive for the next run
"""

from raysim._core.machine.fast_imports import preload

preload("raysim._exchange.channel.block_reply", "raysim.rules")  # only a new actor gets here without torch
