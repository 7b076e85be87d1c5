"""Runs an experiment on Ray: the coordinator's actor, the client actors, and the transport between them.

run_on_ray.py                  starts a run's actors, forwards its events, and restarts a coordinator that dies
coordinator_actor.py           a run's coordinator in a Ray actor
ray_worker_group.py            the worker group of client actors: assigns blocks of clients, and moves per-client state
actor_pool.py                  starts, calls and replaces client actors
client_actor.py                a Ray process that trains clients
warm_actors.py                 keeps actors alive for the next run
transport.py                   sends calls and arrays through Ray, or through a socket and shared memory
node_transfers.py              sends large arrays to nodes and adds their sums, bypassing the head node
gloo_links.py                  direct gloo connections between nodes
try_node_links.py              tries these connections for ``raysim doctor``
column_slices.py               splits sums and rows into slices of columns, one for each node
pickler.py                     pickles the user's networks, data sets and code
dataloader_worker_pickling.py  lets ``DataLoader`` workers in an actor use the classes of the user's script
cluster/                       starts or joins a Ray cluster, and reserves its CPUs and GPUs
snapshot/                      gives all processes of a job the code and variables that it began with
"""
