"""The code behind ``raysim plan``: time, memory and traffic of an experiment on a cluster.

measuring.py        measures a few rounds on this machine; shortened_runs.py cuts long ones, without_budgets.py lifts
                    their limits
machines.py         the machines of a cluster
predicting.py       scales the measurements to a cluster; h200.py models one GPU from counted operations
traffic.py          the bytes that a round moves between machines, and their transfer time
job_forecast.py     the runs and hours of a study, a sweep or a search of regimes; run_costs.py measures its runs
schedule_replay.py  replays its stages through the scheduler, on the clock of virtual_clock.py
dry_run.py          tries a paper's experiments briefly, and predicts their time
check.py            compares predictions with measured rounds
table.py            predicts one experiment on clusters of many sizes
"""
