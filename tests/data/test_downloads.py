"""Images and tokens in the files that their makers write, also through raysim new."""

import gzip
import re
import shutil
import struct
import tarfile

import numpy as np
import pytest
import yaml

import raysim as rs
from raysim._core import torchvision_import
from raysim._experiment.experiment_file import read_file
from raysim._tools.new_experiment.proposing import propose
from tests.data.corpora import L, corpus, cut, has, raw, tokens, windows
from tests.data.data_content import content
from tests.data.downloaded_files import BACKENDS, downloaded
from tests.data.image_files import write_cifar


def proposed(path, folder):
    (folder / "new.yaml").write_text(propose(path, folder).text("new.yaml"))
    return read_file(folder / "new.yaml").data


@pytest.mark.slow
@pytest.mark.parametrize("place", ["", "MNIST", "MNIST/raw"])
@pytest.mark.parametrize("form", BACKENDS)
def test_mnist(form, place, tmp_path):
    folder = downloaded(tmp_path, place, form)
    files = sorted(folder.iterdir())
    root = tmp_path / "data"
    for data in (rs.data.MNIST(root), proposed(root, tmp_path), proposed(files[0], tmp_path)):
        assert content(data.load()) == content(rs.data.MNIST(tmp_path / "clean").load())
    assert sorted(folder.iterdir()) == files


@pytest.fixture
def offline(monkeypatch):
    def fail(self):
        raise RuntimeError("no network")

    monkeypatch.setattr(torchvision_import.datasets().MNIST, "download", fail)


def test_packed_files_are_downloaded_again_only_if_they_are_broken(tmp_path, offline):
    folder = downloaded(tmp_path, "MNIST/raw")
    data = rs.data.MNIST(tmp_path / "data", download=True)
    assert content(data.load()) == content(rs.data.MNIST(tmp_path / "clean").load())
    cut(folder / "t10k-labels-idx1-ubyte.gz", 9)
    with pytest.raises(rs.DataError, match=r"no network\. The files that are there cannot be read"):
        data.load()


def test_a_failed_download_points_to_files_that_may_be_of_another_set(tmp_path, offline):
    with pytest.raises(rs.DataError, match=r"no network\. Set download: false"):
        rs.data.FashionMNIST(downloaded(tmp_path), download=True).load()


def test_clothes_are_not_taken_for_digits(tmp_path):
    folder = downloaded(tmp_path)
    labels = bytes([9, 0, 0, 3, 0, 2, 7, 2, 1, 1, 1, 1])
    (folder / "train-labels-idx1-ubyte.gz").write_bytes(gzip.compress(struct.pack(">2i", 2049, 12) + labels))
    with pytest.raises(rs.DataError, match="Use FashionMNIST"):
        rs.data.MNIST(folder).load()
    assert proposed(folder, tmp_path).load().notes["labels"][9] == "Ankle boot"


def test_incomplete_downloads(tmp_path):
    folder = downloaded(tmp_path)
    file = folder / "t10k-labels-idx1-ubyte.gz"
    for spoil, words in (
        (lambda: shutil.copy(folder / "train-labels-idx1-ubyte.gz", file), "4 images have 12 labels"),
        (lambda: cut(file, 9), "cannot be read"),
        (lambda: file.write_text("<html>Forbidden</html>"), "cannot be read"),
        (file.unlink, f"in {folder}, .*missing: t10k-labels-idx1-ubyte. Copy them there"),
    ):
        spoil()
        with pytest.raises(rs.DataError, match=words):
            rs.data.MNIST(folder).load()
    shutil.copy(tmp_path / "clean/MNIST/raw" / file.stem, folder)
    assert rs.data.MNIST(folder).load().y_test.tolist() == [0, 1, 2, 3]


@pytest.mark.parametrize("kind", [rs.data.CIFAR10, rs.data.CIFAR100])
def test_cifar(kind, tmp_path, monkeypatch):
    theirs = getattr(torchvision_import.datasets(), kind.__name__)
    write_cifar(tmp_path / "clean", theirs, monkeypatch, 2)
    batches = tmp_path / "clean" / theirs.base_folder
    file = tmp_path / theirs.filename
    with pytest.raises(rs.DataError, match=f"or {file.name} in {tmp_path};"):
        kind(tmp_path).load()
    with tarfile.open(file, "w:gz") as archive:
        archive.add(batches, batches.name)
    for data in (kind(tmp_path), kind(batches), proposed(file, tmp_path), proposed(batches, tmp_path)):
        assert content(data.load()) == content(kind(tmp_path / "clean").load())
    cut(file, 5000)
    with pytest.raises(rs.DataError, match="cannot be read"):
        kind(tmp_path).load()


def megatron(folder, dtype):
    """Write two documents, and the orders of samples that training leaves beside them."""
    code = {"<u2": 8, "<i4": 4, "<i8": 5, "<f4": 7}[dtype]
    head = b"MMIDIDX\0\0" + struct.pack("<QBQQ", 1, code, 2, 3)
    body = struct.pack("<2i5q", 400, 600, 0, 400 * np.dtype(dtype).itemsize, 0, 1, 2)
    (folder / "web.v1.idx").write_bytes(head + body)
    np.save(folder / "web.v1_train_indexmap_9ns_8sl_1s_doc_idx.npy", np.arange(100))
    return raw(folder / "web.v1.bin", tokens(), dtype)


def datatrove(folder, dtype):
    raw(folder / "00000.ds.index", np.array([400, 1000]), "<u8")
    raw(folder / "00000.ds.loss", np.ones(1000), "?")
    (folder / "00000.ds.metadata").write_text(f"gpt2|{np.dtype(dtype).itemsize}\n1000\n1.00 kT")
    return raw(folder / "00000.ds", tokens(), dtype)


def has_all_tokens(data):
    x, y = windows(tokens())
    has(data.load(), (x[:-12], y[:-12]), (x[-12:], y[-12:]))


def advised_by_new(path):
    with pytest.raises(rs.DataError, match="Corpus") as refusal:
        propose(path, path / "elsewhere")
    fields = yaml.safe_load(re.search("{.*}", str(refusal.value))[0])
    return getattr(rs.data, fields.pop("name"))(**fields, length=L)


@pytest.mark.parametrize(
    ("write", "dtype"),
    [(megatron, "<u2"), (megatron, "<i4"), (megatron, "<i8"), (datatrove, "<u2"), (datatrove, "<u4")],
)
def test_the_index_gives_the_type_of_tokens(write, dtype, tmp_path):
    file = write(tmp_path, dtype)
    for path in (file, tmp_path, tmp_path / "*"):
        has_all_tokens(corpus(path))
        has_all_tokens(corpus(path, vocabulary=100_000))
    has_all_tokens(advised_by_new(tmp_path))
    has_all_tokens(advised_by_new(file))
    with pytest.raises(rs.DataError, match="Leave dtype out"):
        corpus(file, dtype="uint8").load()


@pytest.mark.parametrize("write", [megatron, datatrove])
def test_a_file_that_is_shorter_than_its_index_says(write, tmp_path):
    with pytest.raises(rs.DataError, match=r"has 1,800 bytes, but .* describes 2,000"):
        corpus(cut(write(tmp_path, "<u2"), 200)).load()


def test_megatrons_prefix(tmp_path):
    prefix = megatron(tmp_path, "<i4").with_suffix("")
    has_all_tokens(advised_by_new(prefix))
    (prefix / "cache").mkdir(parents=True)
    has_all_tokens(advised_by_new(prefix))
    with pytest.raises(rs.DataError, match="index of Megatron") as refusal:
        corpus(f"{prefix}.idx").load()
    has_all_tokens(corpus(str(refusal.value).partition("Corpus.path=")[2][:-1]))
    with pytest.raises(rs.DataError, match="real numbers"):
        corpus(megatron(tmp_path, "<f4")).load()
