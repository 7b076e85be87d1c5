"""Audits: a little of a run's work is repeated with the plain network and ``torch.optim``, and the results compared.

network_copy_check.py    checks before round 1 that a copy of the user's network computes what the original does
audit_schedule.py        decides in which rounds and on which clients to audit, and acts on a mismatch
audit_on_worker.py       runs one audit where the clients train, and compares evaluation
compare_with_pytorch.py  compares local training
reference_optimizer.py   the reference optimiser for that comparison
compare_optimizer.py     compares raysim's stand-ins for a torch optimiser and scheduler with torch's own
"""
