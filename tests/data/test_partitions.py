"""Partitions: common laws, then the distribution of each one."""

import dataclasses
import time

import numpy as np
import pytest
import torch

from raysim._core.interfaces import Dataset
from raysim._core.losses import CrossEntropy, SquaredError
from raysim._core.plugin import ConfigError
from raysim.data import partitions
from raysim.data.partitions import IID, ByGroup, Dirichlet, Explicit, LabelShards, Sizes, SortedMix


def labelled(n=1000, classes=10, groups=None):
    """Return data with labels in a fixed random order, balanced if ``classes`` divides ``n``."""
    y = np.arange(n) * 7919 % n % classes
    x = np.zeros((n, 1), np.float32)
    return Dataset(x, y, x[:1], y[:1], loss=CrossEntropy(), outputs=classes, groups=groups)


DATA = labelled(groups=np.arange(1000) ** 2 % 37)
EXAMPLES = {
    IID: [(1,), (7,), (1000,)],
    Dirichlet: [(7, 0.3), (300, 1e-3), (1000, 0.1), (50, 1e4), (50, 0.01, 15)],
    LabelShards: [(7,), (1, 1), (250, 4)],
    SortedMix: [(7, 0.5), (1000, 0.3), (9, 0.0), (3, 1.0), (600, 0.95)],
    Sizes: [(7,), (1000, 2.0), (13, 0.0)],
    partitions.Shared: [(7,), (1000, True)],
    ByGroup: [()],
    partitions.Rotated: [(IID(7),)],
    partitions.PermutedLabels: [(IID(7),)],
    Explicit: [([np.arange(0, 1000, 2), np.arange(999, 0, -2)],)],
}
ALL = [
    pytest.param(kind(*fields), id=f"{kind.__name__}-{i}")
    for kind, examples in EXAMPLES.items()
    for i, fields in enumerate(examples)
]


def test_every_partition_has_examples():
    assert {kind.__name__ for kind in EXAMPLES} == set(partitions.__all__)


@pytest.mark.parametrize("partition", ALL)
def test_index_vectors_are_disjoint_complete_sorted_and_not_empty(partition):
    shards = partition.split(DATA, seed=3)
    assert all(s.dtype == np.int64 and len(s) for s in shards)
    assert all((np.diff(s) > 0).all() for s in shards)
    np.testing.assert_array_equal(np.sort(np.concatenate(shards)), np.arange(1000))
    assert len(shards) == (getattr(partition, "clients", None) or len(shards))


@pytest.mark.parametrize("partition", ALL)
def test_the_split_depends_only_on_the_seed(partition):
    first, again = partition.split(DATA, seed=3), partition.split(DATA, seed=3)
    assert all(np.array_equal(a, b) for a, b in zip(first, again, strict=True))
    other = partition.split(DATA, seed=4)
    same = all(np.array_equal(a, b) for a, b in zip(first, other, strict=True))
    assert same == (isinstance(partition, (ByGroup, Explicit)) or len(first) == 1)


@pytest.mark.parametrize(
    "partition",
    [
        IID(1001),
        Dirichlet(1001, 1.0),
        Dirichlet(100, 1.0, 11),
        LabelShards(501),
        SortedMix(1001),
        Sizes(1001),
    ],
)
def test_more_clients_than_examples(partition):
    with pytest.raises(ConfigError, match="1000"):
        partition.split(DATA, 0)


@pytest.mark.parametrize("partition", [Dirichlet(3, 1.0), LabelShards(3), SortedMix(3)])
def test_partitions_by_label_need_labels(partition):
    y = np.zeros((50, 1), np.float32)
    with pytest.raises(ConfigError, match="class labels"):
        partition.split(Dataset(y, y, y, y, loss=SquaredError(), outputs=1), 0)
    tokens = np.zeros((50, 9), np.int64)
    with pytest.raises(ConfigError, match="sequences of tokens"):
        partition.split(Dataset(tokens, tokens, tokens, tokens, loss=CrossEntropy(), outputs=3), 0)


@pytest.mark.parametrize("partition", [IID(3), Sizes(3)])
def test_iid_and_sizes_take_any_targets(partition):
    y = np.zeros((50, 1), np.float32)
    assert len(partition.split(Dataset(y, y, y, y, loss=SquaredError(), outputs=1), 0)) == 3


@pytest.mark.parametrize(
    "build", [lambda: IID(0), lambda: Dirichlet(3, 0.0), lambda: SortedMix(3, 1.5), lambda: Sizes(3, -1.0)]
)
def test_bad_fields(build):
    with pytest.raises(ConfigError, match="must be"):
        build()


def label_counts(data, shards):
    return np.stack([np.bincount(data.y_train[s], minlength=data.outputs) for s in shards])


def test_iid_is_even_and_random():
    sizes = [len(s) for s in IID(7).split(DATA, 0)]
    assert max(sizes) - min(sizes) == 1
    assert label_counts(DATA, IID(10).split(DATA, 0)).std() > 1  # not balanced by class


def test_dirichlet_divides_a_class_in_the_same_way_whatever_other_classes_there_are():
    data, partition = labelled(90_000, classes=3000), Dirichlet(25, 0.5, min_examples=0)
    count = label_counts(data, partition.split(data, 0))
    for label in (0, 1500, 2999):
        own = dataclasses.replace(data, x_train=data.x_train[:30], y_train=np.full(30, label))
        assert [len(shard) for shard in partition.split(own, 0)] == count[:, label].tolist()


def test_dirichlet_gives_single_labels_for_small_alpha():
    data = labelled(20_000)
    shards = Dirichlet(10, 1e-4, min_examples=0).split(data, 0)
    count = label_counts(data, shards)
    assert (count.max(0) == 2000).all()  # each class has one owner
    filled = Dirichlet(30, 1e-4).split(data, 0)
    assert (np.count_nonzero(label_counts(data, filled), axis=1) == 1).sum() >= 20
    assert sorted(len(s) for s in filled)[:20] == [1] * 20


def test_dirichlet_proportions_have_the_right_mean_and_variance():
    """Var p = (1/N)(1 - 1/N) / (N alpha + 1) for one of N symmetric Dirichlet shares."""
    data, clients, alpha = labelled(5000), 5, 0.7
    share = np.concatenate(
        [label_counts(data, Dirichlet(clients, alpha, 0).split(data, seed)).T / 500 for seed in range(60)]
    )
    assert share.var() == pytest.approx(0.2 * 0.8 / (clients * alpha + 1), rel=0.1)
    np.testing.assert_allclose(share.mean(0), 0.2, atol=0.03)


def test_dirichlet_fills_up_from_the_largest_only():
    data = labelled(1000)
    before = np.array([len(s) for s in Dirichlet(40, 0.05, 0).split(data, 1)])
    after = np.array([len(s) for s in Dirichlet(40, 0.05, 10).split(data, 1)])
    assert (before < 10).any()
    np.testing.assert_array_equal(after[before < 10], 10)
    level = after[after < before].max()
    assert after[after < before].min() >= level - 1
    between = (before >= 10) & (before < level)
    np.testing.assert_array_equal(after[between], before[between])


@pytest.mark.parametrize("labels", [1, 2, 3])
def test_label_shards_hold_few_labels(labels):
    count = label_counts(DATA, LabelShards(20, labels).split(DATA, 0))
    assert np.ptp(count.sum(1)) <= (labels if labels == 3 else 0)  # 60 shards of 16 or 17
    held = np.count_nonzero(count, axis=1)
    assert held.max() <= (labels if labels != 3 else 6)  # such a shard may span two of the ten labels
    if labels == 2:
        assert held.max() == 2


def test_sorted_mix_from_sorted_to_iid():
    np.testing.assert_array_equal(label_counts(DATA, SortedMix(10, 0.0).split(DATA, 0)), 100 * np.eye(10))
    half = label_counts(DATA, SortedMix(10, 0.5).split(DATA, 0))
    np.testing.assert_array_equal(half.sum(1), 100)
    assert np.diag(half).min() > 40
    assert np.diag(half).max() < 70
    assert np.diag(label_counts(DATA, SortedMix(10, 1.0).split(DATA, 0))).max() < 25


@pytest.mark.parametrize("clients", [7, 13, 600])
@pytest.mark.parametrize("fraction", [0.0, 0.111, 0.5, 0.97, 1.0])
def test_sorted_mix_is_even(clients, fraction):
    sizes = [len(s) for s in SortedMix(clients, fraction).split(DATA, 0)]
    assert max(sizes) - min(sizes) <= 1


def test_sizes_follow_the_power_law():
    data = labelled(100_000)
    sizes = np.array([len(s) for s in Sizes(20, 1.5).split(data, 0)])
    np.testing.assert_allclose(sizes / sizes[0], np.arange(1.0, 21) ** -1.5, rtol=0.02)
    assert np.ptp([len(s) for s in Sizes(20, 0.0).split(data, 0)]) == 0


def test_by_group_keeps_the_largest():
    groups = np.array([5, 5, 5, -2, 9, 9, 9, 7, 7, 1])
    data = labelled(10, groups=groups)
    everyone = ByGroup().split(data, 0)
    assert [list(s) for s in everyone] == [[3], [9], [0, 1, 2], [7, 8], [4, 5, 6]]
    assert [list(s) for s in ByGroup(3).split(data, 0)] == [[0, 1, 2], [7, 8], [4, 5, 6]]
    assert [list(s) for s in ByGroup(1).split(data, 0)] == [[0, 1, 2]]
    with pytest.raises(ConfigError, match=r"ByGroup\.clients is 6"):
        ByGroup(6).split(data, 0)
    with pytest.raises(ConfigError, match="ByGroup"):
        ByGroup().split(labelled(10), 0)


def test_explicit_accepts_all_types_of_vectors():
    given = Explicit([[5, 3], torch.tensor([0]), np.array([9, 8], np.int32), (1,)])
    assert [list(s) for s in given.split(labelled(10), 0)] == [[3, 5], [0], [8, 9], [1]]
    assert [list(s) for s in Explicit(np.array([[1, 0], [2, 3]])).split(labelled(10), 0)] == [[0, 1], [2, 3]]


@pytest.mark.parametrize(
    "given",
    [
        {0: {3, 1}, 1: {0}, 2: {2}},
        {2: [2], 0: np.array([1, 3]), 1: [0]},
        {"zoe": [1, 3], "al": [0], "bo": [2]},
        [frozenset({3, 1}), range(1), (2,)],
    ],
)
def test_explicit_accepts_mappings_and_sets(given):
    assert [list(s) for s in Explicit(given).split(labelled(4), 0)] == [[1, 3], [0], [2]]


@pytest.mark.parametrize(
    ("indices", "message"),
    [
        ([[0, 1], [1, 2]], "1 occur more than once, the first is 1"),
        ([[0, 0]], "more than once"),
        ([[0], []], r"indices\[1\]"),
        ([0, 1, 1, 0], r"groups=.*ByGroup"),
        ([np.array([True, False])], r"np\.flatnonzero\(mask\)"),
        ([[0.5]], r"indices\[0\]"),
        ([[-1, 2]], "got -1"),
        ([], "empty"),
        (5, "got int"),
        ("abc", "got str"),
    ],
)
def test_bad_index_vectors(indices, message):
    with pytest.raises(ConfigError, match=message):
        Explicit(indices)


def test_index_vectors_out_of_range():
    with pytest.raises(ConfigError, match="example 10"):
        Explicit([[10]]).split(labelled(10), 0)


@pytest.mark.parametrize(
    "partition", [IID(100_000), LabelShards(100_000), SortedMix(100_000, 0.5), Sizes(100_000, 1.0)]
)
def test_a_hundred_thousand_clients_are_quick(partition):
    data = labelled(300_000)
    start = time.process_time()
    assert len(partition.split(data, 0)) == 100_000
    assert time.process_time() - start < 10  # about 1; a loop over examples and clients would take hours
