"""The interface of image augmentations, and a data set's list of them."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor

from raysim._clients.datasets.file_array import AnyArray, compute_on_full_array, in_pieces
from raysim._clients.hardware import global_random_generators
from raysim._clients.neural_network.dropout_keys import derive_key
from raysim._core import streams
from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError, MissingMethod, Plugin

TRIED = 8  # images that are changed before a run; a random transform may fail for some draws only
OVERSHOOT = 0.1  # beyond 0 and 1, as after bicubic resizing


@dataclass(frozen=True)
class Levels:
    """The normalisation of images: value = (level - mean) / std, with levels from 0 to 1.

    Args:
        mean: mean of each channel, or one for all.
        std: standard deviation of each channel, or one for all.
        spanning: for images that came as floats outside 0 to 1, so that their levels are unknown: the normalisation
            under which each channel spans 0 to 1. None for all others.
    """

    mean: tuple[float, ...] = (0.0,)
    std: tuple[float, ...] = (1.0,)
    spanning: Levels | None = None

    def undone(self, x: Tensor) -> Tensor:
        """Return levels for normalised images [..., channels, height, width]."""
        mean, std = self._columns(x)
        return x * std + mean

    def done(self, levels: Tensor) -> Tensor:
        """Return normalised images for levels."""
        mean, std = self._columns(levels)
        return (levels - mean) / std

    def _columns(self, x: Tensor) -> tuple[Tensor, Tensor]:
        mean, std = (
            torch.tensor(numbers, device=x.device, dtype=x.dtype) for numbers in (self.mean, self.std)
        )
        return mean[:, None, None], std[:, None, None]


class Augmentation(Plugin):
    """Changes images at random whenever a client trains on them. Evaluation sees them unchanged.

    The random numbers depend only on the seed, the client, the round and the step, and not on the number of actors.
    """

    def fit(self, levels: Levels) -> None:
        """Warn, or raise ConfigError, if it does not suit images with this normalisation."""

    def changed(self, x: Tensor, key_C: Tensor, levels: Levels) -> Tensor:
        """Return images of the same shape, or of another height and width if the network takes these too.

        Args:
            x: normalised images, [C, B, channels, height, width].
            key_C: a random key for each client, [C] int64, which alone determines the changes of its images.
            levels: the images' normalisation.
        """
        raise MissingMethod.of(self, "changed")


@dataclass(frozen=True)
class Augmented:
    """A data set's augmentations, applied in order, as ``Dataset.augment``."""

    parts: tuple[Augmentation, ...]
    levels: Levels

    def __call__(self, x: Tensor, key_C: Tensor) -> Tensor:
        """Return a stack's images, [C, B, channels, height, width], after all augmentations."""
        for i, part in enumerate(self.parts):
            x = part.changed(x, derive_key(key_C, i), self.levels)
        return x


def with_augmentation(dataset: Dataset, parts: Sequence[Augmentation]) -> Dataset:
    """Return a data set whose images are randomly augmented in training.

    Raises:
        ConfigError: its inputs are not images, or an augmentation does not suit them.
    """
    if not parts:
        return dataset
    x = dataset.x_train
    if x.ndim != 4 or x.dtype.kind != "f":
        raise ConfigError(
            f"augment changes images of shape [channels, height, width], but these inputs have the shape "
            f"{list(x.shape[1:])} and the type {x.dtype}. Leave augment out."
        )
    if x.shape[3] in (1, 3) and x.shape[1] > 4:
        raise ConfigError(
            f"augment changes images of shape [channels, height, width], but these have {list(x.shape[1:])}, so it "
            "would flip and shift their colours. Put the channels first, as np.moveaxis(x, -1, -3) does."
        )
    noted = dataset.notes.get("bytes")
    levels = (
        Levels(tuple(noted["mean"]), tuple(noted["std"]))
        if noted
        else Levels(spanning=_infer_normalisation(x))
    )
    for part in parts:
        part.fit(levels)
    change = Augmented(tuple(parts), levels)
    with (
        global_random_generators.restore_generators_on_exit()
    ):  # the trial leaves the program's random numbers as they are
        change(torch.from_numpy(x[:TRIED].copy())[None], streams.key(0, torch.zeros(1, dtype=torch.int64)))
    return dataclasses.replace(dataset, augment=change)


def _channel_ranges(x: AnyArray) -> tuple[np.ndarray, np.ndarray]:
    """Return the lowest and the highest value of each channel."""
    ranges = np.array([(piece.min((0, 2, 3)), piece.max((0, 2, 3))) for piece in in_pieces(x)])
    return ranges[:, 0].min(0), ranges[:, 1].max(0)


def _infer_normalisation(x: AnyArray) -> Levels | None:
    """Return the normalisation under which each channel spans 0 to 1; None if the images hardly leave that range."""
    low, high = compute_on_full_array(x, "ranges of channels", _channel_ranges)
    if low.min() >= -OVERSHOOT and high.max() <= 1 + OVERSHOOT:
        return None
    span = np.where(high > low, high - low, 1.0)
    return Levels(tuple((-low / span).tolist()), tuple((1 / span).tolist()))
