"""``Dataset.items``: what a training function gets of the user's data sets."""

import dataclasses
import random

import numpy as np
import pytest
import torch
from PIL import Image
from ray import cloudpickle
from torch.utils.data import Subset, TensorDataset

import raysim as rs
from raysim._actors.transport import wrap_for_ray
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim._experiment.storage.provenance import fingerprint_data
from raysim.data import TorchDataset
from raysim.data.augment import crop_and_flip
from tests.data.pytorch.dataset_experiments import LOCAL, SETS, TEST, Mapped, experiment, of_client


def loaded(data, **fields):
    """Return the data of an experiment with a training function, and each client's items."""
    sim = experiment(data, **fields)
    object.__setattr__(sim, "local", dataclasses.replace(LOCAL))
    object.__setattr__(sim.local, "train", print)
    dataset, shards = sim.load()
    ranges = list(zip(shards.start_N[:-1].tolist(), shards.start_N[1:].tolist(), strict=True))
    return dataset, shards, dataset.items and [dataset.items(a, b) for a, b in ranges]


def column(sets, key):
    return torch.stack([own[i][key] for own in sets for i in range(len(own))]).numpy()


def both(change):
    make = lambda client: Mapped(of_client(client), change)
    return [TorchDataset([make(c) for c in range(4)]), TorchDataset(make, clients=4)]


def test_whole_data_sets_are_the_users_own_objects():
    for data in (TorchDataset(SETS, TEST), TorchDataset(SETS.__getitem__, TEST, clients=6)):
        assert all(a is b for a, b in zip(loaded(data)[2], SETS, strict=True))
        assert experiment(data).load()[0].items is None


@pytest.mark.parametrize("data", both(lambda x, y: {"img": x.double(), "label": y, "id": "a"}))
@pytest.mark.parametrize(
    "fields",
    [{}, {"evaluation": rs.Evaluation(test=0.2, unseen=0.25)}, {"partition": rs.partitions.IID(clients=3)}],
)
def test_items_are_in_the_stored_order(data, fields):
    dataset, shards, sets = loaded(data, **fields)
    end = shards.start_N[-1]
    assert all(isinstance(own, Subset) and list(own[0]) == ["img", "label", "id"] for own in sets)
    np.testing.assert_array_equal(column(sets, "img"), dataset.x_train[:end].astype(float), strict=True)
    np.testing.assert_array_equal(column(sets, "label"), dataset.y_train[:end])
    there = cloudpickle.loads(cloudpickle.dumps(dataset.items))
    np.testing.assert_array_equal(column([there(0, end)], "img"), column(sets, "img"))


def picture(x):
    return (x.abs() * 60).byte().repeat(18).view(6, 5, 3).numpy()


@pytest.mark.parametrize(
    "data", both(lambda x, y: {"img": Image.fromarray(picture(x)), "label": "cba"[y], "id": 1.5 * x[:0]})
)
def test_pictures_and_words_become_the_values_of_the_arrays(data):
    dataset, _, sets = loaded(dataclasses.replace(data, x="img"))
    np.testing.assert_array_equal(column(sets, "img"), dataset.x_train[:], strict=True)
    np.testing.assert_array_equal(column(sets, "label"), dataset.y_train[:], strict=True)
    assert "id" in sets[0][0]


@pytest.mark.parametrize("data", both(lambda x, y: (picture(x), x[0])))
def test_bytes_become_floats_in_their_own_shape(data):
    with pytest.warns(UserWarning, match="must not scale them again"):
        dataset, _, sets = loaded(data)
    np.testing.assert_array_equal(column(sets, 0), np.moveaxis(dataset.x_train[:], 1, 3))
    np.testing.assert_array_equal(column(sets, 1), dataset.y_train[:][:, 0], strict=True)


def test_poisoned_labels_reach_the_function():
    data = both(lambda x, y: {"img": x + torch.rand(5), "label": y})[0]
    clean, (dataset, _, sets) = loaded(data)[0], loaded(data, uplink=[rs.attacks.LabelFlip([1])])
    assert (dataset.y_train != clean.y_train).any()
    np.testing.assert_array_equal(column(sets, "label"), dataset.y_train)
    assert not torch.equal(sets[1][0]["img"], sets[1][0]["img"])


def test_augmentation_reaches_the_function():
    data = both(lambda x, y: {"img": x.repeat(60).view(3, 10, 10), "label": y})[0]
    _, _, sets = loaded(lambda: dataclasses.replace(data.load(), augment=crop_and_flip))
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        assert not np.array_equal(column(sets, "img"), column(sets, "img"))
    assert sets[0][0]["img"].shape == (3, 10, 10)


def test_items_are_not_served_once_the_arrays_were_changed():
    def doubled(data):
        dataset = data.load()
        dataset.x_train *= 2
        return dataset

    assert loaded(lambda: doubled(TorchDataset(SETS)))[2] is None
    assert loaded(rs.data.UnitSphere(TorchDataset(SETS)))[2] is None
    with pytest.raises(ConfigError, match="changed after loading"):
        loaded(lambda: doubled(both(lambda x, y: {"x": x, "y": y})[0]))


@pytest.mark.slow
@pytest.mark.parametrize("draw", [lambda: torch.rand(()), lambda: np.random.rand(), random.random])  # noqa: NPY002
@pytest.mark.parametrize("which", [0, 1])
def test_random_transforms_are_seeded_for_measuring_alone(draw, which):
    data = both(lambda x, y: (x.flip(0) if draw() < 0.5 else x, y))[which]
    with pytest.raises(DataError, match=r"Local\(train="):
        experiment(data).load()
    (dataset, shards, sets), again = loaded(data), loaded(data)
    assert fingerprint_data(dataset, shards) == fingerprint_data(*again[:2])
    np.testing.assert_array_equal(
        dataset.x_train[:], np.stack([again[0].x_train[i] for i in range(len(dataset.x_train))])
    )
    assert not np.array_equal(column(sets, 0), column(sets, 0))


def test_a_single_client_with_random_transforms_is_found():
    with pytest.raises(DataError, match=r"of train\[6\]"):
        experiment([*SETS, Mapped(TEST, lambda x, y: (x + torch.rand(5), y))]).load()


def test_random_transforms_that_cannot_be_right():
    with pytest.warns(UserWarning, match="generator of its own"):
        loaded(both(lambda x, y: (x + np.random.default_rng().random(), y))[0])
    with pytest.raises(ConfigError, match="ToTensor"):
        loaded(both(lambda x, y: (Image.fromarray(picture(x + torch.rand(5))), y))[0])


def test_items_of_a_users_own_class_of_data_follow_the_partition():
    def data():
        arrays = rs.data.Arrays(*SETS[0].tensors, *TEST.tensors).load()
        return dataclasses.replace(arrays, items=lambda a, b: Subset(SETS[0], range(a, b)))

    dataset, _, sets = loaded(data, partition=rs.partitions.IID(clients=2))
    np.testing.assert_array_equal(column(sets, 0), dataset.x_train)


def test_slices_of_one_tensor_travel_once():
    x, y = torch.arange(100_000.0).view(1000, 100), torch.arange(1000) % 2
    sets = [TensorDataset(*parts) for parts in zip(x.chunk(50), y.chunk(50), strict=True)]
    pickled = cloudpickle.dumps(wrap_for_ray(experiment(sets)))
    assert len(pickled) < 1.2 * x.nbytes
    assert torch.equal(torch.cat([own.tensors[0] for own in cloudpickle.loads(pickled).data.train]), x)
