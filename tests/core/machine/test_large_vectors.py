"""Large vectors are reused only when nothing refers to them, and have the values that torch gives."""

import pytest
import torch

from raysim._core.machine import mmap_tensor_pool

LIKE, SHAPE = torch.empty(0), (mmap_tensor_pool.LARGE // 4,)


@pytest.fixture(autouse=True)
def reusing():
    mmap_tensor_pool.set_vector_caching(True)
    yield
    mmap_tensor_pool.set_vector_caching(False)


@pytest.mark.parametrize("part", [lambda x: x[5:9], lambda x: x.numpy()[5:9]], ids=["view", "array"])
def test_a_vector_is_reused_when_its_last_part_is_freed(part):
    x = mmap_tensor_pool.empty(LIKE, SHAPE).fill_(1)
    place, kept = x.data_ptr(), part(x)
    del x
    other = mmap_tensor_pool.empty(LIKE, SHAPE).fill_(2)
    assert kept.tolist() == [1] * 4
    del kept
    again = mmap_tensor_pool.empty(other)
    assert (again.data_ptr(), again[0]) == (place, 1)


def test_zeros_are_never_a_used_vector():
    mmap_tensor_pool.empty(LIKE, SHAPE).fill_(1)
    mmap_tensor_pool.zeros(LIKE, SHAPE).fill_(1)
    assert not mmap_tensor_pool.zeros(LIKE, SHAPE).any()


@pytest.mark.slow
@pytest.mark.parametrize("size", [7, SHAPE[0] + 7])
def test_results_are_those_of_torch(size):
    x, y = torch.randn(2, size, generator=torch.Generator().manual_seed(0))
    assert torch.equal(mmap_tensor_pool.add(x, y, -1), x - y)
    assert torch.equal(mmap_tensor_pool.add(x, y.double(), 0.3), torch.add(x, y.double(), alpha=0.3))
    assert torch.equal(mmap_tensor_pool.add(x, y[None]), x + y[None])
    assert torch.equal(mmap_tensor_pool.negative(x), -x)
    assert torch.equal(mmap_tensor_pool.copy(x.expand(2, -1)), x.expand(2, -1))
