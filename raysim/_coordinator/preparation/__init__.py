"""The stages of ``prepare``, and the checks and choices that they make before a run.

build_and_check_network.py      stage: builds the network, and checks that it can train
build_channel_and_clock.py      stage: builds the message channel and the clients' simulated times
choose_device_and_backend.py    stage: chooses device, backend and block size
settings_from_checkpoint.py     the choices that a resumed run takes from its checkpoint
preparation_cache.py            shares data and checked networks among the trials of a sweep
network_call_mode.py            falls back to plain copies of a network that the fast backends cannot train
translate_torch_optimizer.py    finds raysim's optimisers that take the steps of a torch optimiser
batch_norm_checks.py            checks that the experiment can update running statistics
refuse_warmup_counters.py       rejects a network whose warm-up would never end
detect_unbatched_optimizers.py  detects a user's optimiser that is correct only for one client at a time
build_client_networks.py        prepares a network for each kind of client, if their networks differ
assign_hierarchy_groups.py      assigns clients to groups, for hierarchical rules
count_client_tokens.py          weighs clients by their tokens, if some labels are -100
initial_models.py               builds several initial models
memory_sizes.py                 estimates the memory of a client, the server, the data, a step and a whole run
memory_checks.py                rejects a network, a step or a run that cannot fit in memory
choose_device.py                chooses CPU or GPU for the clients
device_advice.py                says which hardware a run uses, and how it could use more
server_step_device.py           chooses the cores or the GPU for the server's optimiser
"""
