"""The stages of ``prepare``, and the checks and choices that they make before a run.

network_stage.py, message_stage.py and execution_stage.py are the stages; resume_choices.py is what a resumed run keeps
network_choice.py sends a network to plain copies if the fast backends cannot train it
step_counters.py      refuses a network whose warm-up would never end
preparation_cache.py  shares data and checked networks among the trials of a sweep
client_kinds.py       prepares a network for each kind of client, if they have different networks
memory_sizes.py       counts the memory of a client, the server and the data
peak_memory.py        estimates the memory of a run with a large model; minimum_memory.py refuses before the checks
device.py             chooses CPU or GPU; device_advice.py says what a run uses, and what it could
initial_models.py builds several initial models
"""
