"""Plain PyTorch audits a run: the network itself, with ``torch.optim``, repeats a little of its work.

network_copy_check.py  before round 1: a copy of the user's network must compute what the network itself does
schedule.py            in which rounds the coordinator asks for an audit, of which client, and what follows from a fault
on_worker.py           one audit, where the clients train; it compares evaluation
training.py            the comparison of local training; torch_optimizer.py takes its steps
"""
