"""Groups of clients whose images are rotated."""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np
import torch
from torch.nn import functional as F

from raysim._clients.datasets.file_array import FileArray
from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError
from raysim.data.partitions.shifted import Shifted

AT_ONCE = 1024  # images
SMALLEST = 8  # pixels along the side of a square image that is recognised in a flat row
_CHANNELS = (1, 3, 4)


@dataclass(frozen=True)
class Rotated(Shifted):
    """Split as another partition does, and rotate the images of client i by (i mod groups) times an angle.

    A client's held-out examples are rotated too, and the test set becomes the same mixture of rotations. Public data
    and further test sets stay as they are. Right angles move the pixels of square images exactly. Other angles
    interpolate bilinearly, and fill the corners from the nearest edge.

    Paper: Ghosh, Chung, Yin, Ramchandran, An Efficient Framework for Clustered Federated Learning, 2020,
    https://arxiv.org/abs/2006.04088

    Args:
        partition: splits the examples.
        groups: number of rotations.
        degrees: the angle from one group to the next, anticlockwise; None for 360 / groups.
    """

    example_fields = ({"partition": {"name": "IID", "clients": 8}},)

    degrees: float | None = None

    def shift(
        self, x_n: np.ndarray, y_n: np.ndarray, group_n: np.ndarray, data: Dataset, seed: int
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return rotated copies of the images, and the same targets."""
        if isinstance(x_n, FileArray):
            raise ConfigError("Rotated needs images in memory, but these stay on disk. Give them as arrays.")
        if y_n.ndim > 2:
            raise ConfigError(
                f"Rotated would not rotate the targets, of the shape {list(y_n.shape[1:])}, with their images. Rotate "
                "both in your own data."
            )
        rotated_n = np.array(x_n, order="C")
        images_nCHW = _as_images(rotated_n, data)
        degrees = 360 / self.groups if self.degrees is None else self.degrees
        for group in range(1, self.groups):
            at_m = np.flatnonzero(group_n == group)
            for begin in range(0, len(at_m), AT_ONCE):
                some = at_m[begin : begin + AT_ONCE]
                images_nCHW[some] = _rotate_images(images_nCHW[some], group * degrees)
        return rotated_n, y_n


def _as_images(x_n: np.ndarray, data: Dataset) -> np.ndarray:
    """Return a view [n, channels, height, width]."""
    shape = x_n.shape[1:]
    side = math.isqrt(math.prod(shape))
    has_pixels = x_n.dtype.kind == "f" or (x_n.dtype == np.uint8 and len(shape) > 1)
    if has_pixels and not data.inputs and "features" not in data.notes:
        if shape == (side * side,) and side >= SMALLEST:
            return x_n.reshape(-1, 1, side, side)
        if len(shape) == 2:
            return x_n[:, None]
        if len(shape) == 3:
            channels_last = shape[-1] in _CHANNELS and shape[0] not in _CHANNELS
            return np.moveaxis(x_n, 3, 1) if channels_last else x_n
    raise ConfigError(
        f"Rotated needs images, but these inputs are {x_n.dtype} {list(shape)}. Give them the shape [channels, height, "
        "width], or use PermutedLabels."
    )


def _rotate_images(x_nCHW: np.ndarray, degrees: float) -> np.ndarray:
    height, width = x_nCHW.shape[2:]
    if degrees % (90 if height == width else 180) == 0:
        return np.rot90(x_nCHW, int(degrees // 90), (2, 3))
    cos = math.cos(math.radians(degrees))
    sin = math.sin(math.radians(degrees))
    # Both axes of the grid run from -1 to 1, whatever their lengths.
    turn = torch.tensor(
        [[[cos, -sin * height / width, 0], [sin * width / height, cos, 0]]], dtype=torch.float64
    )
    grid = F.affine_grid(turn, [1, 1, height, width], align_corners=False).expand(len(x_nCHW), -1, -1, -1)
    images = torch.from_numpy(x_nCHW).double()
    rotated = F.grid_sample(images, grid, padding_mode="border", align_corners=False).numpy()
    return rotated if x_nCHW.dtype.kind == "f" else np.rint(rotated)
