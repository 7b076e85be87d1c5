"""Running an experiment, in this process or in Ray actors.

launch.py                the user's process: run and resume, the result; run_on_ray.py moves the run into a coordinator
                         actor
run_driver.py            the run's process: opens its folder, and drives it; incremental_run.py does so for trials
restarts.py              begins again when training changes a buffer or a frozen parameter, or an audit fails
prepare.py               loads the data, builds and checks the network, chooses backend and block; see preparation/
coordinator.py           round after round, from the start or from a checkpoint; outcome.py is what it returns
hardware_description.py  the hardware of a job of many runs, which _jobs/ chooses and uses
timeline.py              the first rounds in simulated time; experiment_figures.py draws an experiment before it runs

docs/development.md lists the sub-folders.
"""
