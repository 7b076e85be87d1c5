"""Running an experiment, in this process or in Ray actors.

launch.py         the user's process: run and resume, listeners, the result
conduct.py        the run's process: opens its folder, prepares, starts the clients' hosts
restarts.py       begins again when training changes a buffer or a frozen parameter, or an audit fails
audit/            plain PyTorch repeats a little of a run's work, and must agree
prepare.py        loads the data, builds and checks the network, chooses form and block
network_choice.py sends a network to plain copies if the fast forms cannot train it
reuse.py          shares data and checked networks among the trials of a sweep
client_kinds.py   prepares a network for each kind of client, if they have different networks
sizes.py          counts the memory of a client, the server and the data
footprint.py      estimates the memory of a run with a large model; least_memory.py refuses before the checks
device.py         chooses CPU or GPU; device_advice.py says what a run uses, and what it could
job_hardware.py   chooses it once for all runs of a sweep or study; processes.py has the processes that train them
coordinator.py    round after round, from the start or from a checkpoint
timed_round.py    decides which clients are late, where time is simulated
ring_rounds.py    lets workers fail, leave and join, where there is no server
initial_models.py builds several initial models; recomputed_models.py a client's tuned model, for a result
folder/           what a run writes; resuming.py checks it and chooses the checkpoint. raysim/stored reads it
"""
