"""Random numbers are uniform, and independent of order and batching."""

import math

import pytest
import torch

from raysim._core import streams

N = 200_000


def test_hash_agrees_with_splitmix64():
    """Reference values of SplitMix64 seeded with 0: the finaliser applied to multiples of the golden gamma."""
    golden = torch.tensor([1, 2, 3], dtype=torch.int64) * streams.GOLDEN
    expected = [0xE220A8397B1DCDAF, 0x6E789E6AA1B965F4, 0x06C45D188009454F]
    assert [int(v) & (2**64 - 1) for v in streams.mix(golden)] == expected


def test_a_key_does_not_depend_on_the_others():
    ids = torch.tensor([3, 99, 100_000])
    stack = streams.uniform(streams.key(7, 2, "batches", ids), 5)
    for row, i in zip(stack, ids.tolist(), strict=True):
        assert torch.equal(row, streams.uniform(streams.key(7, 2, "batches", i), 5))


def test_every_part_of_a_key_matters():
    keys = [streams.key(*parts) for parts in [(0, 1, "a"), (1, 0, "a"), (0, 1, "b"), (0, 1), (0, 2, "a")]]
    assert len({int(k) for k in keys}) == 5


def test_a_prefix_does_not_depend_on_the_length():
    k = streams.key(0)
    assert torch.equal(streams.uniform(k, 10), streams.uniform(k, 1000)[:10])


def test_moments():
    """Within five standard errors of mean and variance; neighbours uncorrelated."""
    u, z = streams.uniform(streams.key(1), N), streams.normal(streams.key(2), N)
    assert abs(u.mean() - 0.5) < 5 / math.sqrt(12 * N)
    assert abs(z.mean()) < 5 / math.sqrt(N)
    assert abs(z.var() - 1) < 5 * math.sqrt(2 / N)
    for v in (u, z):
        v = (v - v.mean()) / v.std()
        assert abs((v[1:] * v[:-1]).mean()) < 5 / math.sqrt(N)
    neighbours = streams.uniform(streams.key(0, torch.arange(N)), 1)[:, 0]
    v = (neighbours - neighbours.mean()) / neighbours.std()
    assert abs((v[1:] * v[:-1]).mean()) < 5 / math.sqrt(N)


@pytest.mark.parametrize("alpha", [0.01, 0.3, 1.0, 4.0])
def test_gamma_moments(alpha):
    g = streams.gamma(streams.key(3), alpha, N)
    assert abs(g.mean() - alpha) < 5 * math.sqrt(alpha / N)
    assert abs(g.var() - alpha) < 6 * math.sqrt((2 * alpha**2 + 6 * alpha) / N)


def test_permutations_are_uniform():
    """Each of the six orders of three about equally often (chi-square with 5 degrees of freedom below 25)."""
    orders = streams.permutation(streams.key(0, torch.arange(6000)), 3)
    _, counts = torch.unique(orders @ torch.tensor([9, 3, 1]), return_counts=True)
    assert len(counts) == 6
    assert ((counts - 1000.0) ** 2 / 1000).sum() < 25


@pytest.mark.parametrize("size", [1, 100, 40_000])
def test_choice_from_many_takes_the_largest_numbers(size):
    key, number = streams.key(5), 4 * streams.PIECE + 77
    order = torch.argsort(streams.bits(key, number), descending=True)
    assert torch.equal(streams.choice(key, number, size), torch.sort(order[:size]).values)


def test_choice_is_uniform_and_distinct():
    seen = torch.zeros(10)
    for r in range(500):
        c = streams.choice(streams.key(r), 10, 4)
        assert len(set(c.tolist())) == 4
        assert c.tolist() == sorted(c.tolist())
        seen[c] += 1
    assert ((seen - 200) ** 2 / (500 * 0.4 * 0.6)).sum() < 30


def test_numpy_and_torch_give_the_same_keys():
    """NumPy computes keys on the CPU, and torch if a device is given."""
    ids, rounds = torch.arange(3, dtype=torch.int32) - 1, torch.tensor([[2**40], [7]])
    for parts in [
        (),
        (2**64 - 1, "a"),
        (-3, ids, 5),
        (0, rounds, "word", ids),
        (torch.tensor(4), 1),
        (ids[:0],),
    ]:
        key, same = streams.key(*parts), streams.key(*parts, device="cpu")
        assert key.dtype == same.dtype == torch.int64
        assert torch.equal(key, same)


@pytest.mark.parametrize("p", [0.0, 1e-9, 2.0**-23, 0.1, 0.2, 0.5, 0.7, 1 - 2.0**-23, 1 - 1e-9, 1.0])
@pytest.mark.parametrize("shape", [(), (0, 3), (7, 5), (3, 20_000)])
def test_a_mask_follows_the_uniform_numbers(p, shape):
    key_C = streams.key(3, torch.arange(4))
    mask = lambda key: streams.mask((key, "network", 2), p, (math.inf, 0.75), *shape)
    below = streams.uniform(streams.key(key_C, "network", 2), *shape) < p
    expected = torch.where(below, math.inf, 0.75)
    assert torch.equal(torch.stack([mask(key) for key in key_C]), expected)
    assert torch.equal(torch.vmap(mask)(key_C), expected)


def test_a_mask_changes_exactly_at_the_drawn_number():
    for number in streams.uniform(streams.key(5), 50).tolist():
        for p in (number, number + 2.0**-24, number + 2.0**-30, number - 2.0**-30):
            assert torch.equal(
                streams.mask((5,), p, (0.0, 1.0), 50) > 0, streams.uniform(streams.key(5), 50) >= p
            )
