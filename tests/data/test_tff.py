"""TFF: small HDF5 files in TensorFlow Federated's layout, and errors for broken ones."""

import h5py
import numpy as np
import pytest

from raysim._core import streams
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim.data import TFF
from tests.data.tff_files import write


def images(*purpose, number=3):
    levels = streams.integers(streams.key(*purpose), 256, number, 28, 28).numpy()
    return (levels / 255).astype(np.float32)


@pytest.fixture
def emnist(tmp_path):
    for part, number in (("train", 3), ("test", 1)):
        clients = {
            name: {"label": np.arange(number, dtype=np.int32), "pixels": images(part, name, number=number)}
            for name in ("f2", "f0", "f1")
        }
        write(tmp_path / f"fed_emnist_{part}.h5", clients)
    return tmp_path


def test_emnist_by_writer(emnist):
    data = TFF(emnist, normalize=False).load()
    assert data.x_train.shape == (9, 1, 28, 28)
    assert data.notes["clients"] == ["f0", "f1", "f2"]
    for i in range(3):
        np.testing.assert_allclose(data.x_train[data.groups == i, 0], images("train", f"f{i}"), atol=1e-7)
    assert data.y_train.tolist() == [0, 1, 2] * 3
    np.testing.assert_allclose(data.x_test[2, 0], images("test", "f2", number=1)[0], atol=1e-7)
    with pytest.raises(ConfigError, match="length"):
        TFF(emnist, length=5).load()
    some = TFF(emnist / "fed_emnist_train.h5", clients=2).load()
    assert some.notes["clients"] == ["f0", "f1"]
    assert len(some.x_test) == 2


def test_colour_images_and_other_test_clients(tmp_path):
    image = streams.integers(streams.key(0), 256, 2, 32, 32, 3).numpy().astype(np.uint8)
    for part, client in (("train", "0"), ("test", "t")):
        columns = {"coarse_label": [0, 0], "image": image, "label": [[1], [0]]}
        write(tmp_path / f"fed_cifar100_{part}.h5", {client: columns})
    data = TFF(tmp_path, normalize=False, clients=1).load()
    np.testing.assert_allclose(data.x_train, image.transpose(0, 3, 1, 2) / 255, atol=1e-7)
    assert data.y_train.tolist() == [1, 0]
    assert data.notes["clients_only_in_test"] == 1


def test_stack_overflow(tmp_path):
    texts = [b"how to sort a list ?", b"use sort ( )"]
    for part in ("train", "test"):
        clients = {name: {"tokens": texts, "title": texts} for name in ("00000001", "00000002")}
        write(tmp_path / f"stackoverflow_{part}.h5", clients)
    data = TFF(tmp_path, length=5).load()
    words = data.notes["tokens"]
    assert [[words[i] for i in row] for row in data.x_train[data.groups == 1]] == [
        ["how", "to", "sort", "a", "list"],
        ["?", "<end>", "use", "sort", "("],
    ]
    assert [words[i] for i in data.y_train[1]] == ["<end>", "use", "sort", "(", ")"]
    with pytest.raises(DataError, match="12"):
        TFF(tmp_path, length=12).load()


@pytest.mark.filterwarnings("ignore:.*tokens are left out")  # the texts are hardly longer than a window
def test_shakespeare(tmp_path):
    for part in ("train", "test"):
        write(tmp_path / f"shakespeare_{part}.h5", {"HAMLET": {"snippets": ["Hark!", "When?"]}})
    data = TFF(tmp_path, length=4).load()
    assert "".join(data.notes["tokens"][i] for i in data.x_train.ravel()) == "Hark!<end>Wh"


def test_errors_name_file_and_client(emnist):
    train, test = emnist / "fed_emnist_train.h5", emnist / "fed_emnist_test.h5"

    def refused(message, **fields):
        with pytest.raises(DataError, match=message):
            TFF(emnist, **fields).load()

    refused("f0 .*image", x="image")
    with h5py.File(test, "a") as file:
        del file["examples/f1/label"]
        file["examples/f1/label"] = np.array([7])
    refused("label 7 of example 0 of f1 in .*fed_emnist_test.h5")
    with h5py.File(train, "a") as file:
        del file["examples/f2/label"], file["examples/f1/pixels"]
        file["examples/f2/label"] = np.arange(2)
        file["examples/f1/pixels"] = np.full((3, 28, 28), 0.3)
    refused("f1")
    with h5py.File(train, "a") as file:
        del file["examples/f1"]
        file["examples/f1/pixels"], file["examples/f1/label"] = np.empty((0, 28, 28)), np.empty(0)
    refused("train.h5: the client f1")
    with h5py.File(train, "a") as file:
        del file["examples/f1"]
    refused("f2 has 3 pixels")
    train.write_bytes(train.read_bytes()[:3000])
    refused("train.h5")
    with h5py.File(train, "w") as file:
        file["x"] = [1]
    refused("train.h5")
    test.unlink()
    refused("_test.h5")
    train.unlink()
    refused("_train.h5")
