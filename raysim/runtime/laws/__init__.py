"""The laws that every part keeps, for ``raysim.check``, for the start of jobs, and for raysim's own tests.

``specimen.py`` makes a small copy of an experiment, ``playing.py`` runs its rounds, and ``comparing.py`` tells faults
from rounding. ``laws.py`` has the laws, and ``findings.py`` names the part that breaks one. ``on_gpu.py`` tries a
rule on the GPU.
"""
