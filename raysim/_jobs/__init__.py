"""Jobs of many runs: sweeps, studies, searches of regimes and papers.

run_searches.py          the entry point: runs a job's searches, which propose runs and store their results
hardware_choice.py       chooses CPUs or GPUs, and the limit on processes, once for all runs
hardware_description.py  the result of that choice
idle_worker_advice.py    advises the user if the searches propose too few trials at once to keep the workers busy
runner.py                executes training calls in this process or on workers, and runs searches concurrently
local_runner.py          moves a job between this process and subprocesses on this machine
worker_pool.py           the queue of calls, with retries and a graceful stop; pool_worker.py is one of its processes
ray_worker_pool.py       the pool of Ray actors
local_worker_pool.py     the pool of local subprocesses, whose number local_time_and_memory.py estimates
run_in_own_folder.py     starts or resumes a run that has a folder
stored_runs.py           asks one ``Replay`` whether the runs in any of a job's stores still fit
trial_checkpoints.py     where the checkpoints of runs that have no folder, such as trials, lie
event_reporting.py       passes a job's events to its listeners; progress_file.py writes its progress to its folder
study/                   the parts of studies, which compare variants of an experiment over several seeds
"""
