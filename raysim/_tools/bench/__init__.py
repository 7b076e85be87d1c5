"""``raysim bench``: client updates per second, compared with a hand-written PyTorch loop and the sgemm rate.

- ``measuring``: how all benchmarks time, start processes and measure memory.
- ``workloads``, ``networks``, ``random_networks``, ``random_graph_blocks``, ``layers``: what is trained.
- ``pytorch_baseline``, ``machine``: the hand-written loop and the sgemm rate.
- ``one_measurement``, ``paired_timing``, ``suite``: one measurement, two that alternate, and all with their tables.
- ``decoder``, ``large_models``, ``losses``, ``training_function``, ``dpsgd``, ``selection``: benchmarks with options of
  their own, which ``raysim bench NAME`` runs.
- ``gpu``, ``server``, ``start``: ``python -m raysim.bench.NAME``.
"""
