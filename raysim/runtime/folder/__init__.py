"""The folder of a run in progress. ``raysim/stored`` has the formats of its files, and reads them.

run_folder.py     writes a run's folder, from the start of the run to its end
resuming.py       checks that a run continues with its data and network, and chooses its checkpoint
corrections.py    warns where the release that began a run computed something wrong
    privacy_corrections.py, metric_corrections.py and cost_corrections.py have the faults of the fourth release
    reader_corrections.py has those of the readers of data
reused_runs.py    the same warning for finished runs that studies and sweeps reuse
"""
