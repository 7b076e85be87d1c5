"""Invariants that every component must satisfy, for ``raysim.check``, the start of jobs, and raysim's own tests.

invariants.py        one check for each invariant
findings.py          runs the checks, and names the component that violates each
small_experiment.py  makes the small copy of an experiment on which they run
run_rounds.py        runs its rounds without evaluation
compare_runs.py      distinguishes real differences between runs from rounding
dropped_state.py     finds state that user code reads in every round but never stores
on_gpu.py            tests a user's rule on the GPU
"""
