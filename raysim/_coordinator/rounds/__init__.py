"""Decides which clients take part in a round, and when, with one scheduler for each model of time.

round_scheduler.py          the base scheduler, without simulated time
steps_and_deadlines.py      synchronous rounds in simulated time, in which clients may be late
ring_membership_changes.py  rounds on a ring without a server, whose workers fail, leave and join
asynchronous.py             rounds that take the clients which finish first
measure_first_message.py    measures a round's first message, which decides who is late
candidate_losses.py         asks candidates for their losses before the selection chooses
add_byzantine_clients.py    brings Byzantine clients into the cohort during their attack
unused_setting_warnings.py  warns of settings that the rule turns out to ignore
"""
