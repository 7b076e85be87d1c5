"""A job of many runs: a sweep, a study, a search of regimes or a paper.

searches.py         the one entry: runs a job's searches, which propose runs and store their results
hardware_choice.py  chooses CPUs or GPUs, and the most processes, once for all runs
runner.py           makes a search's calls in this process or on workers, and lets searches go on side by side
local_runner.py     moves a job between this process and workers of this machine
worker_pool.py      the queue of calls, with retries and the stop; pool_worker.py is one of its processes
ray_workers.py      its processes on Ray; local_workers.py those on this machine, whose number local_capacity.py decides
call_context.py     what a call knows of its job; trial_checkpoints.py keeps the state of a call that has no folder
folder_runs.py      starts or resumes a run that has one
"""
