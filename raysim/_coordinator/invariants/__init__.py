"""Invariants that every component must satisfy, for ``raysim.check``, the start of jobs, and raysim's own tests.

definitions.py              one check for each invariant
check_invariants.py         runs the checks, and names the component that violates each
small_experiment.py         makes the small copy of an experiment on which they run
run_without_evaluation.py   runs its rounds without evaluation
compare_runs.py             distinguishes real differences between runs from rounding
unsaved_state_detection.py  finds state that user code reads in every round but never stores
check_rule_on_gpu.py        tests a user's rule on the GPU
"""
