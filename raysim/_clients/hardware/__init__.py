"""The machine that a worker computes on: its memory, threads, random generators and GPU.

global_random_generators.py  seeds the random generators from which user-defined components may draw
out_of_memory_retry.py       splits work into batches that fit into memory; clients_per_gpu_batch.py measures their size
                             on a GPU
memory_estimate.py           rejects experiments that cannot fit; gpu_memory.py limits and measures GPU memory
network_size.py              counts a large network's parameters before it is built
memory_alignment.py          aligns parameter vectors in memory
malloc_tuning.py             makes glibc reuse freed memory
gpu_or_cpu_choice.py         decides whether a GPU is worthwhile; flop_formulas.py counts the FLOPs of operations
fast_server_step.py          the server's step on several cores or a GPU; server_on_device.py keeps its state there
hardware_fingerprint.py      records the processor, GPU and libraries
threads.py                   sets the number of threads; torch_defaults.py sets torch's default dtype, device and mode
torch_settings.py            reads and applies torch's process-wide settings that choose kernels
"""
