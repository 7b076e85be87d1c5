"""The invariants that every part keeps, for ``raysim.check``, for the start of jobs, and for raysim's own tests.

``small_experiment.py`` makes a small copy of an experiment, ``run_rounds.py`` runs its rounds, and ``compare_runs.py``
tells faults from rounding. ``invariants.py`` has the invariants, and ``findings.py`` names the part that breaks one.
``on_gpu.py`` tries a rule on the GPU.
"""
