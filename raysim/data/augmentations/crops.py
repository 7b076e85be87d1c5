"""Random crops and flips."""

from __future__ import annotations

import functools
from dataclasses import dataclass
from typing import Annotated, Literal

import torch
from pydantic import Field
from torch import Tensor

from raysim._clients.neural_network.dropout_keys import draw_ahead
from raysim._core import streams
from raysim._core.plugin import Count
from raysim.data.augment import crop_at_random, flip_images
from raysim.data.augmentations.augmentation import Augmentation, Levels


@dataclass(frozen=True)
class RandomCrop(Augmentation):
    """Pad images on all sides and crop them at a random position: a shift by up to ``padding`` pixels.

    Paper: He, Zhang, Ren, Sun, Deep Residual Learning for Image Recognition, 2016, section 4.2,
    https://arxiv.org/abs/1512.03385

    Args:
        padding: pixels on each side.
        fill: the padding's colour: the "mean" of the training set, or "black" as with torchvision's ``RandomCrop``
            before ``Normalize``. For images that came normalised, black is each channel's lowest value.
    """

    padding: Count = 4
    fill: Literal["mean", "black"] = "mean"

    def changed(self, x: Tensor, key_C: Tensor, levels: Levels) -> Tensor:
        """Return shifted images."""
        black = _black(levels.spanning or levels, x.device, x.dtype) if self.fill == "black" else None
        return crop_at_random(x, key_C, self.padding, black)


@functools.lru_cache(maxsize=8)
def _black(levels: Levels, device: torch.device, dtype: torch.dtype) -> Tensor:
    """Return the normalised level 0, [channels or 1, 1, 1]. It is cached, since a copy to a GPU waits for it."""
    return levels.done(torch.zeros(1, 1, 1, dtype=torch.float64)).to(device, dtype)


@dataclass(frozen=True)
class RandomFlip(Augmentation):
    """Flip images from left to right at random.

    Paper: He, Zhang, Ren, Sun, Deep Residual Learning for Image Recognition, 2016, section 4.2,
    https://arxiv.org/abs/1512.03385

    Args:
        probability: probability of a flip.
    """

    probability: Annotated[float, Field(gt=0, le=1)] = 0.5

    def changed(self, x: Tensor, key_C: Tensor, levels: Levels) -> Tensor:
        """Return images, some of them flipped."""
        return flip_images(x, draw_ahead(_draw_flips, key_C, self.probability, size=x.shape[-4]))


def _draw_flips(key: Tensor, probability: float, size: int) -> Tensor:
    return streams.uniform(streams.key(key, "flip"), size) < probability
