"""Test examples among the training examples are found, and repeats by chance raise no alarm."""

import itertools
import warnings

import numpy as np
import pandas as pd
import pytest
import torch
from torch.utils.data import DataLoader, Dataset, Subset, SubsetRandomSampler, TensorDataset

import raysim as rs
from raysim.data.common.duplicate_rows import count_leaked_test_rows, find_pooled_files

_RNG = np.random.default_rng(0)
X, Y = _RNG.normal(size=(300, 200)).astype(np.float32), _RNG.integers(2, size=300)


@pytest.fixture(autouse=True)
def as_for_users(allowed_leak, monkeypatch):
    monkeypatch.setattr("raysim.data.common.duplicate_rows._LITTLE", allowed_leak)


class Items(Dataset):
    def __len__(self):
        return len(Y)

    def __getitem__(self, i):
        return X[i], Y[i]


ITEMS = Items()


def train(model, loader):
    pass


def tensors(at):
    return TensorDataset(torch.tensor(X[at]), torch.tensor(Y[at]))


def frame(at):
    return pd.DataFrame(X[at, :3]).assign(y=Y[at])


def on_disk(a, b):
    for name, array in zip("abcd", (X[a], Y[a], X[b], Y[b]), strict=True):
        np.save(name, array)
    return rs.data.OnDisk(*(f"{name}.npy" for name in "abcd"))


SOURCES = {
    "arrays": lambda a, b: rs.data.Arrays(X[a], Y[a], X[b], Y[b]),
    "table": lambda a, b: rs.data.Table(frame(a), "y", test=frame(b)),
    "on disk": on_disk,
    "data set": lambda a, b: rs.data.TorchDataset(tensors(a), tensors(b)),
    "loaders": lambda a, b: rs.data.Loaders([DataLoader(tensors(a), 8)], DataLoader(tensors(b), 8)),
    "subsets": lambda a, b: rs.data.Loaders(
        [DataLoader(ITEMS, 8, sampler=SubsetRandomSampler(a))], DataLoader(Subset(ITEMS, b), 8)
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("shared", [0, 30])
@pytest.mark.parametrize("source", SOURCES)
def test_every_source_is_checked(source, shared, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    data = SOURCES[source](list(range(200 + shared)), list(range(200, 300)))
    partition = rs.partitions.ByGroup() if isinstance(data, rs.data.Loaders) else rs.partitions.IID(2)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        rs.Simulation(
            data=data, partition=partition, model=torch.nn.Linear(200, 2), local=rs.Local(train=train)
        ).load()
    said = [
        str(each.message).split(": ")[1][:9] for each in caught if "also in the training" in str(each.message)
    ]
    assert said == (["30 of 100"] if shared else [])


@pytest.mark.parametrize(("share", "copies"), [(1, 1), (1, 3), (0.3, 1)])
def test_copies_from_before_the_split_are_found(share, copies):
    row_n = np.random.default_rng(0).permutation([*range(1000), *[*range(int(1000 * share))] * copies])
    assert count_leaked_test_rows(row_n[200:], row_n[:200]) == np.isin(row_n[:200], row_n[200:]).sum()


@pytest.mark.slow
def test_independent_draws_raise_no_alarm():
    rng = np.random.default_rng(0)
    for rows, patterns, skew in itertools.product((60, 300, 5000), (4, 30, 200, 2000, 50_000), (0, 0.7, 1.5)):
        chance_K = np.arange(1.0, patterns + 1) ** -skew
        for row_n in rng.choice(patterns, (20, rows), p=chance_K / chance_K.sum()):
            assert not count_leaked_test_rows(row_n[rows // 5 :], row_n[: rows // 5])
            assert not find_pooled_files(np.split(row_n, [rows // 4, rows // 2]))
