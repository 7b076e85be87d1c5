"""TorchDataset: items of all types, and errors for items that cannot be read."""

import numpy as np
import pytest
import torch
from PIL import Image
from torch.utils.data import Dataset, Subset, TensorDataset

from raysim._clients.neural_network.pack_multiple_inputs import unpack
from raysim._core import streams
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim.data import TorchDataset

X = streams.normal(streams.key(3), 12, 2, 3)
Y = torch.arange(12) % 3


class Items(Dataset):
    """Items from a function of their index."""

    def __init__(self, make, number=4):
        self.make, self.number = make, number

    def __len__(self):
        return self.number

    def __getitem__(self, i):
        return self.make(i)


def test_tensors_and_their_subsets():
    whole = TensorDataset(X, Y)
    data = TorchDataset(
        Subset(whole, range(9)), Subset(whole, range(9, 12)), clients=list("aabbccabc")
    ).load()
    np.testing.assert_array_equal(data.x_train[:, 0], X[:9])
    np.testing.assert_array_equal(data.y_test, Y[9:])
    assert data.groups.tolist() == [0, 0, 1, 1, 2, 2, 0, 1, 2]


def test_held_out_share_of_every_client():
    data = TorchDataset(TensorDataset(X, Y), 0.25, clients=[0] * 4 + [1] * 8).load()
    assert np.bincount(data.groups).tolist() == [3, 6]
    rows = np.concatenate([data.x_train[:, 0], data.x_test[:, 0]])
    assert sorted(map(bytes, rows)) == sorted(map(bytes, X.numpy()))


def test_images_and_words():
    names = ["cat", "elephant", "cat", "elephant"]
    image = lambda i: Image.fromarray(np.full((5, 6, 3), 10 * i, np.uint8))
    items = Items(lambda i: (image(i), names[i]))
    data = TorchDataset(items, items, normalize=False).load()
    assert data.x_train.shape == (4, 3, 5, 6)
    np.testing.assert_allclose(data.x_train[:, 0, 0, 0] * 255, [0, 10, 20, 30], atol=1e-5)
    assert data.notes["labels"] == ["cat", "elephant"]


def test_images_with_palettes_and_numbers_of_any_precision():
    image = lambda i: Image.fromarray(np.full((5, 6, 3), 10 * i, np.uint8)).quantize()
    items = Items(lambda i: (image(i), 0))
    np.testing.assert_allclose(
        TorchDataset(items, items, normalize=False).load().x_train[:, 2, 0, 0] * 255,
        [0, 10, 20, 30],
        atol=1e-5,
    )
    for make in (lambda i: (i / 2, i), lambda i: (torch.tensor(i / 2, dtype=torch.bfloat16), i)):
        assert TorchDataset(Items(make), Items(make)).load().x_train.tolist() == [[0], [0.5], [1], [1.5]]


def test_several_inputs_reach_the_network_by_name():
    items = Items(
        lambda i: ({"input_ids": torch.tensor([i, 7]), "attention_mask": torch.tensor([1, i % 2])}, i % 2)
    )
    data = TorchDataset(items, items).load()
    inputs = unpack(torch.from_numpy(data.x_train), data.inputs)
    assert inputs["input_ids"].tolist() == [[i, 7] for i in range(4)]
    assert inputs["attention_mask"].tolist() == [[1, i % 2] for i in range(4)]


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda i: (torch.zeros(3 + i // 2), 0), r"item 2 of train .*\[4\].*item 0 .*\[3\]"),
        (lambda i: (np.zeros(3), 0.5 if i else 0), "item 1 of train .*float64"),
        (lambda i: torch.zeros(3), "item 0 of train"),
        (lambda i: (np.full(3, np.nan), 0), "x_train has 12 values"),
        (lambda i: (np.zeros(3), (None, "cat")[i % 2]), "item 0 of train is None"),
        (lambda i: (np.zeros(3), ["cat", "dog"]), r"item 0 of train is \['cat', 'dog'\]"),
        (lambda i: (np.zeros(3), i - 1), "item 0 of train is -1"),
    ],
)
def test_invalid_items(make, message):
    with pytest.raises(DataError, match=message):
        TorchDataset(Items(make), Items(make)).load()


def test_invalid_fields():
    with pytest.raises(ConfigError, match=r"TorchDataset\.test .*itertools\.islice"):
        TorchDataset(TensorDataset(X), iter([]))
    with pytest.raises(ConfigError, match=r"TorchDataset\.clients"):
        TorchDataset(TensorDataset(X, Y), 0.2, clients=[1, 2])
    with pytest.raises(ConfigError, match="6 missing"):
        TorchDataset(TensorDataset(X, Y), 0.2, clients=["ann", None] * 6)
    with pytest.raises(ConfigError, match="'name'"):
        TorchDataset(Items(lambda i: ({"name": "ann", "size": i}, 0)), 0.2).load()
