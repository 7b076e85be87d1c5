"""Sizes of stacks on a GPU; ``tests/system/gpu/test_memory.py`` has runs with little memory."""

from raysim._clients.hardware.clients_per_gpu_batch import MemoryCost


def test_sizes_of_stacks_ignore_small_differences():
    most = lambda size, scale=1.0: MemoryCost(int(100 * scale), (10, 100), (1.0, 10.0)).most(size)
    assert [most(size) for size in (5, 10, 55, 100, 500)] == [96, 96, 16, 8, 8]
    assert most(10, 1.02) == most(10)
    assert MemoryCost(1, (1, 1), (8.0, 8.0)).most(1) == 1
