"""Scikit-learn's handwritten digits: real data without a download."""

from __future__ import annotations

import functools
import importlib.util
import math
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import numpy as np
import torch
from pydantic import Field
from torch import Tensor
from torch.nn import functional as F

from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._core import streams
from raysim._core.interfaces import Data, Dataset
from raysim._core.losses import CrossEntropy
from raysim._core.plugin import Count
from raysim.data.partitions.helpers import apportion

_SHIFT = 1.0  # pixels
_TURN = math.radians(15)
_CLASSES = 10


@dataclass(frozen=True)
class Digits(Data):
    """Handwritten digits from scikit-learn: 1,797 greyscale images of 8x8 pixels in 10 classes.

    The test set is a fixed choice of images, balanced over the classes; 1,437 images remain for training. ``copies``
    enlarges the training set: every image then occurs ``copies`` times, once unchanged and otherwise shifted by up to
    one pixel and rotated by up to 15 degrees. ``copies=20`` gives 28,740 examples, about 29 for each of 1,000 clients.
    Version v of training image i is example 1437 v + i. Inputs are [n, 1, 8, 8], normalised by the mean and standard
    deviation of the unchanged training images. Test images are never shifted or rotated.

    Args:
        copies: versions of each training image, 1 or more, including the unchanged one.
        test: number of test images, 10 to 1000.

    Paper: Alpaydin, Kaynak, Optical Recognition of Handwritten Digits, UCI Machine Learning Repository, 1998,
    https://archive.ics.uci.edu/ml/datasets/optical+recognition+of+handwritten+digits
    """

    copies: Count = 1
    test: Annotated[int, Field(ge=10, le=1000)] = 360

    def numbers(self) -> float:
        """Return the minimum number of values that ``load()`` computes."""
        return 1437 * 64 * self.copies

    @use_torch_defaults()
    def load(self) -> Dataset:
        """Load the images, which are the same for every seed of an experiment."""
        flat, y = _load_pixels_and_labels()
        x = torch.from_numpy(flat).view(-1, 1, 8, 8) / 16
        kept = _draw_test_mask(y, self.test)
        x_train, x_test = x[~kept], x[kept]
        mean, std = x_train.double().mean().float(), x_train.double().std(correction=0).float()
        versions = [x_train] + [
            _shift_and_rotate_images(x_train, version) for version in range(1, self.copies)
        ]
        return Dataset(
            x_train=((torch.cat(versions) - mean) / std).numpy(),
            y_train=np.tile(y[~kept.numpy()], self.copies),
            x_test=((x_test - mean) / std).numpy(),
            y_test=y[kept.numpy()],
            loss=CrossEntropy(),
            outputs=_CLASSES,
        )


@functools.cache
def _load_pixels_and_labels() -> tuple[np.ndarray, np.ndarray]:
    """Read the pixels [n, 64] and labels [n], which takes longer than a small run, and keep them for the next one."""
    package = importlib.util.find_spec("sklearn")
    file = Path(package.origin).parent / "datasets/data/digits.csv.gz" if package and package.origin else None
    if file and file.exists():  # importing scikit-learn takes a second
        table = np.loadtxt(file, delimiter=",")
        flat, label = table[:, :-1], table[:, -1]
    else:
        from sklearn.datasets import load_digits

        flat, label = load_digits(return_X_y=True)
    return np.asarray(flat, np.float32), np.asarray(label, np.int64)


def _draw_test_mask(y: np.ndarray, number: int) -> Tensor:
    """Draw the test images, the same share of every class, [n] bool."""
    quota = apportion(number, np.bincount(y, minlength=_CLASSES))
    order = streams.permutation(streams.key("digits", "test"), len(y)).numpy()
    kept = torch.zeros(len(y), dtype=torch.bool)
    for label in range(_CLASSES):
        kept[order[y[order] == label][: quota[label]]] = True
    return kept


def _shift_and_rotate_images(x: Tensor, version: int) -> Tensor:
    """Shift and rotate each image [n, 1, 8, 8] at random, sampled bilinearly."""
    image = torch.arange(len(x))
    draw = 2 * streams.uniform(streams.key("digits", "moved", version, image), 3) - 1
    angle = _TURN * draw[:, 0]
    shift = _SHIFT * draw[:, 1:, None] * 2 / x.shape[-1]  # the image spans -1 to 1
    turn = torch.stack([angle.cos(), -angle.sin(), angle.sin(), angle.cos()], -1).view(-1, 2, 2)
    grid = F.affine_grid(torch.cat([turn, shift], -1), list(x.shape), align_corners=False)
    return F.grid_sample(x, grid, mode="bilinear", padding_mode="zeros", align_corners=False)
