"""``raysim bench``: client updates per second, compared with a hand-written PyTorch loop and the sgemm rate.

- ``measuring``: how all benchmarks time, start processes and measure memory.
- ``workloads``, ``networks``, ``drawn``, ``layers``, ``blocks``: what is trained.
- ``reference``, ``machine``: the loop by hand and the sgemm rate.
- ``one``, ``paired``, ``suite``: one measurement, two in turn, and all with their tables.
- ``decoder``, ``large``, ``losses``, ``own_code``, ``private``, ``selection``: ``raysim bench NAME``.
- ``gpu``, ``server``, ``start``: ``python -m raysim.bench.NAME``.
"""
