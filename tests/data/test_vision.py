"""MNIST, FashionMNIST and CIFAR, read from small files in their formats."""

import numpy as np
import pytest
import torch

from raysim._core import streams, torchvision_import
from raysim._core.interfaces import DataError
from raysim.data import CIFAR10, CIFAR100, MNIST, FashionMNIST
from raysim.data.pixels.idx_files import READERS
from tests.data.image_files import pixels, write_cifar, write_idx


@pytest.mark.parametrize("kind", [MNIST, FashionMNIST])
def test_idx_files(kind, tmp_path):
    write_idx(tmp_path / kind.__name__ / "raw")
    data = kind(tmp_path).load()
    raw = pixels("train", 30, 28, 28) / 255
    np.testing.assert_allclose(kind(tmp_path, normalize=False).load().x_train[:, 0], raw, rtol=1e-6)
    assert data.x_train.shape == (30, 1, 28, 28)
    assert data.x_test.shape == (12, 1, 28, 28)
    assert data.outputs == 10
    assert data.augment is None
    np.testing.assert_allclose(data.x_train[:, 0], (raw - raw.mean()) / raw.std(), atol=1e-6)
    np.testing.assert_array_equal(data.y_test, np.arange(12) % 10)
    assert data.y_test.dtype == np.int64


@pytest.mark.parametrize("train", [True, False])
@pytest.mark.parametrize("name", READERS)
def test_idx_files_are_read_as_by_torchvision(name, train, tmp_path):
    write_idx(tmp_path / name / "raw")
    ours = READERS[name](tmp_path, train, download=False)
    theirs = getattr(torchvision_import.datasets(), name)(tmp_path, train)
    np.testing.assert_array_equal(ours.data, theirs.data)
    np.testing.assert_array_equal(ours.targets, theirs.targets)
    assert list(ours.classes) == theirs.classes
    assert list(dict(ours.resources)) == list(dict(theirs.resources))


@pytest.mark.parametrize(("kind", "classes", "files"), [(CIFAR10, 10, 5), (CIFAR100, 100, 1)])
def test_cifar_files(kind, classes, files, tmp_path, monkeypatch):
    write_cifar(tmp_path, getattr(torchvision_import.datasets(), kind.__name__), monkeypatch)
    data = kind(tmp_path).load()
    assert data.x_train.shape == (6 * files, 3, 32, 32)
    assert data.outputs == classes
    assert data.augment is None
    name = "data_batch_1" if classes == 10 else "train"
    first = pixels(name, 6, 3072)[2].reshape(3, 32, 32).astype(float)
    for channel in range(3):
        assert np.corrcoef(first[channel].ravel(), data.x_train[2, channel].ravel())[0, 1] > 0.999999
    np.testing.assert_allclose(data.x_train.mean((0, 2, 3)), 0, atol=1e-6)
    np.testing.assert_allclose(data.x_train.std((0, 2, 3)), 1, atol=1e-5)
    np.testing.assert_array_equal(data.y_train, np.tile(np.arange(6), files))


def test_augment(tmp_path, monkeypatch):
    write_cifar(tmp_path, torchvision_import.datasets().CIFAR10, monkeypatch)
    data = CIFAR10(tmp_path, augment=True).load()
    x = torch.from_numpy(data.x_train[None, :8])
    moved = data.augment(x, streams.key(0, torch.arange(1)))
    assert moved.shape == x.shape
    assert not torch.equal(moved, x)


@pytest.mark.parametrize("kind", [MNIST, FashionMNIST, CIFAR10, CIFAR100])
def test_errors_name_missing_files(kind, tmp_path):
    with pytest.raises(DataError) as error:
        kind(tmp_path).load()
    text = str(error.value)
    assert str(tmp_path) in text
    assert "missing: " in text
    assert "download: true" in text
    assert ("train-images-idx3-ubyte" in text) == (kind in (MNIST, FashionMNIST))
    theirs = getattr(torchvision_import.datasets(), kind.__name__)
    if kind in (MNIST, FashionMNIST):
        assert all(theirs.mirrors[0] + name in text.split() for name, _ in theirs.resources)
    else:
        assert theirs.url in text.split()


@pytest.mark.filterwarnings("ignore:The given buffer is not writable")
def test_damaged_files(tmp_path, monkeypatch):
    write_idx(tmp_path / "MNIST" / "raw")
    file = tmp_path / "MNIST" / "raw" / "train-images-idx3-ubyte"
    file.write_bytes(file.read_bytes()[:1000])
    with pytest.raises(DataError, match="cannot be read"):
        MNIST(tmp_path).load()
    write_cifar(tmp_path, torchvision_import.datasets().CIFAR10, monkeypatch)
    (tmp_path / "cifar-10-batches-py" / "data_batch_3").write_bytes(b"damaged")
    with pytest.raises(DataError, match="cannot be read"):
        CIFAR10(tmp_path).load()


def test_failed_download(tmp_path, monkeypatch):
    def fail(self):
        raise RuntimeError("no network")

    monkeypatch.setattr(torchvision_import.datasets().MNIST, "download", fail)
    with pytest.raises(DataError, match=r"no network.* https://\S+/train-images-idx3-ubyte.gz"):
        MNIST(tmp_path, download=True).load()
