"""Crops of random area and shape, resized to a square."""

from __future__ import annotations

import math
from dataclasses import dataclass

import torch
from torch import Tensor

from raysim._clients.neural_network.dropout_keys import draw_ahead
from raysim._core import streams
from raysim._core.plugin import ConfigError, Count, Positive
from raysim.data.augmentations.augmentation import Augmentation, Levels

ATTEMPTS = 10
SIDE = 1 << 15
"""Sides are shorter than this many pixels, so that the four numbers of a box fit into one integer."""


@dataclass(frozen=True)
class RandomResizedCrop(Augmentation):
    """Cut out a box of random area and shape, and resize it, as torchvision's transform of this name does.

    Resizing is bilinear, with antialiasing. If none of ten boxes fits into the image, the largest central one is taken.

    Paper: Szegedy et al., Going Deeper with Convolutions, 2015, section 6, https://arxiv.org/abs/1409.4842

    Args:
        size: height and width of the result; None for those of the images. Evaluation keeps the stored size, so with
            another one the network must take both, as it does with adaptive pooling.
        scale: the least and the greatest share of the image's area.
        ratio: the least and the greatest width divided by height.
    """

    size: Count | None = None
    scale: tuple[Positive, Positive] = (0.08, 1.0)
    ratio: tuple[Positive, Positive] = (3 / 4, 4 / 3)

    def check(self) -> None:
        """Require ranges that ascend."""
        for name, (low, high) in (("scale", self.scale), ("ratio", self.ratio)):
            if low > high:
                raise ConfigError(
                    f"RandomResizedCrop.{name} is ({low:g}, {high:g}). Put the smaller number first."
                )

    def changed(self, x: Tensor, key_C: Tensor, levels: Levels) -> Tensor:
        """Return the resized boxes."""
        height, width = x.shape[-2:]
        if max(height, width) >= SIDE:
            raise ConfigError(f"RandomResizedCrop takes images with sides below {SIDE:,} pixels.")
        box_CB = draw_ahead(_draw_boxes, key_C, self, height, width, size=x.shape[-4])
        top_CB, rows_CB, left_CB, columns_CB = (box_CB // SIDE**i % SIDE for i in range(4))
        x = _resize_rows(x, top_CB, rows_CB, self.size or height)
        return _resize_rows(x.mT, left_CB, columns_CB, self.size or width).mT.contiguous()


def crop_sizes(parts: tuple[Augmentation, ...]) -> list[int]:
    """Return the sides, in pixels, to which these augmentations resize images in turn."""
    return [part.size for part in parts if isinstance(part, RandomResizedCrop) and part.size]


def _draw_boxes(key: Tensor, crop: RandomResizedCrop, height: int, width: int, size: int) -> Tensor:
    """Draw the first row, height, first column and width of boxes, as digits to the base ``SIDE``: [..., size]."""

    def between(low: float, high: float, *words: str | int) -> Tensor:
        return low + (high - low) * streams.uniform(streams.key(key, *words), size).double()

    narrowest, widest = crop.ratio
    central = max(1, min(height, round(width / narrowest))), max(1, min(width, round(height * widest)))
    rows, columns = (torch.full((*key.shape, size), side, device=key.device) for side in central)
    top = (height - rows) // 2
    left = (width - columns) // 2
    for attempt in reversed(range(ATTEMPTS)):  # so that the first that fits remains
        area = height * width * between(*crop.scale, "area", attempt)
        ratio = between(math.log(narrowest), math.log(widest), "ratio", attempt).exp()
        high = (area / ratio).sqrt().round().long()
        wide = (area * ratio).sqrt().round().long()
        fits = (high > 0) & (high <= height) & (wide > 0) & (wide <= width)
        rows = torch.where(fits, high, rows)
        columns = torch.where(fits, wide, columns)
        top = torch.where(fits, -1, top)
    is_random = top < 0
    top = torch.where(is_random, (between(0, 1, "row") * (height - rows + 1)).long(), top)
    left = torch.where(is_random, (between(0, 1, "column") * (width - columns + 1)).long(), left)
    return top + SIDE * (rows + SIDE * (left + SIDE * columns))


def _resize_rows(x: Tensor, first_CB: Tensor, number_CB: Tensor, size: int) -> Tensor:
    """Resample some consecutive rows of each image [C, B, channels, height, width] to ``size`` rows.

    Each new row S is a mean of the T old ones around it, with the weights of a triangle.
    """
    number_CB11 = number_CB[..., None, None]
    stride_CB11 = number_CB11 / size
    radius_CB11 = stride_CB11.clamp(min=1)
    centre_CBS1 = stride_CB11 * (torch.arange(size, device=x.device)[:, None] + 0.5)
    taps = math.ceil(2 * max(1, x.shape[-2] / size))
    row_CBST = (centre_CBS1 - radius_CB11 + 0.5).floor().long() + torch.arange(taps, device=x.device)
    weight_CBST = (1 - (row_CBST + 0.5 - centre_CBS1).abs() / radius_CB11).clamp(min=0)
    weight_CBST *= (row_CBST >= 0) & (row_CBST < number_CB11)
    weight_CBST /= weight_CBST.sum(-1, keepdim=True)
    row_CBST = (row_CBST + first_CB[..., None, None]).clamp(0, x.shape[-2] - 1)
    resized = x.new_zeros(*x.shape[:-2], size, x.shape[-1])
    for t in range(taps):
        rows = x.gather(-2, row_CBST[..., None, :, t, None].expand_as(resized))
        resized += rows.mul_(weight_CBST[..., None, :, t, None])
    return resized
