"""Running an experiment, in this process or in Ray actors.

launch.py         run and resume, as users call them
conduct.py        one run from start to end: opens its folder, prepares, starts the clients' hosts
early_data.py     reads data files while Ray starts
prepare.py        loads the data, builds and checks the network, chooses form and block
coordinator.py    round after round, from the start or from a checkpoint
timed_round.py    decides which clients are late, where time is simulated
folder/           what a run writes; resuming.py checks it and chooses the checkpoint
"""
