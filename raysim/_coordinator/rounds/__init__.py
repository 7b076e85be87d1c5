"""Who takes part in a round, and when: one class for each kind of clock.

timed_round.py    decides which clients are late, where time is simulated
ring_rounds.py    lets workers fail, leave and join, where there is no server
"""
