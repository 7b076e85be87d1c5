"""Reads MNIST and FashionMNIST as torchvision's classes do, whose import takes longer than a short run."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from raysim._core import torchvision_import
from raysim.data.pixels import find_mnist_and_cifar

_DIGITS = ("zero", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine")


class MNIST:
    """The images, uint8 [n, height, width], and labels of one part, from the unpacked files below ``root``."""

    url = "https://ossci-datasets.s3.amazonaws.com/mnist/"
    resources = tuple(
        (f"{part}-{kind}-ubyte.gz", None)
        for part in ("train", "t10k")
        for kind in ("images-idx3", "labels-idx1")
    )
    classes = tuple(f"{k} - {word}" for k, word in enumerate(_DIGITS))

    def __init__(self, root: Path, train: bool, download: bool) -> None:
        files = find_mnist_and_cifar.needed_files(type(self), root)
        if all(file.is_file() for file in files):
            images, labels = files[:2] if train else files[2:]
            self.data = _read_idx_array(images, axes=3)
            self.targets = _read_idx_array(labels, axes=1)
            return
        # It downloads, and knows the layout of its earlier versions.
        theirs = getattr(torchvision_import.datasets(), type(self).__name__)(
            root, train=train, download=download
        )
        self.data = theirs.data
        self.targets = theirs.targets


class FashionMNIST(MNIST):
    """The same files with other classes."""

    url = "http://fashion-mnist.s3-website.eu-central-1.amazonaws.com/"
    classes = (
        "T-shirt/top",
        "Trouser",
        "Pullover",
        "Dress",
        "Coat",
        "Sandal",
        "Shirt",
        "Sneaker",
        "Bag",
        "Ankle boot",
    )


READERS = {kind.__name__: kind for kind in (MNIST, FashionMNIST)}


def _read_idx_array(file: Path, axes: int) -> np.ndarray:
    content = np.fromfile(file, np.uint8)
    header, values = np.split(content, [4 + 4 * axes])
    if header[:4].tolist() != [0, 0, 8, axes]:
        raise ValueError(f"{file.name} does not begin as an IDX file of bytes does")
    return values.reshape(header[4:].view(">u4"))
