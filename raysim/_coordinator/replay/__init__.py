"""Repeats a little of stored runs, to see whether today's code and data still give them.

No reading of Python objects finds all that code depends on. But a run gives the same bits every time, so its first
rounds show most changes. Only whole runs show a change that acts late, so only they excuse a changed record.

digests.py          what every run stores of its data and of its first and last models
repeating.py        repeats rounds without leaving traces in the user's variables; file_protection.py guards the files
comparing.py        finds the first difference that neither rounding nor chance explains
judging.py          the one place that decides whether stored runs are reused, for all kinds of job
resuming.py         asks it before a run continues from a checkpoint
short_work.py       checks in the same way that other processes compute what the program would
"""
