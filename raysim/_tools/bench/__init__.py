"""``raysim bench``: client updates per second, compared with a hand-written PyTorch loop and the sgemm rate.

- ``timing_helpers``: how all benchmarks time, start processes and measure memory.
- ``workloads``, ``typical_networks``, ``networks_from_layer_lists``: what is trained.
- ``random_networks``, ``random_graph_blocks``: networks that are drawn at random.
- ``pytorch_baseline``, ``machine_flops``: the hand-written loop and the sgemm rate.
- ``one_measurement``, ``paired_timing``, ``suite``: one measurement, two that alternate, and all with their tables.
- ``decoder_model_timing``, ``large_models``, ``rule_loss_timing``, ``training_function``, ``dpsgd``,
  ``client_selection_timing``: benchmarks with options of their own, which ``raysim bench NAME`` runs.
- ``gpu``: likewise, on a GPU; ``gpu_cifar`` has its default parts, and ``cifar_baseline`` their experiment and rival.
- ``server_step_timing``, ``startup_timing``: ``raysim bench server`` and ``raysim bench start``.
"""
