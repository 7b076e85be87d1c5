"""The lengths of the segments of a flattened model that a compressor handles separately."""

from __future__ import annotations

from collections.abc import Sequence

import torch


def layer_widths(shapes: Sequence[torch.Size], per_layer: bool = True) -> list[int]:
    """Return how many numbers each layer has, or only their sum.

    Args:
        shapes: shapes of the model's parameter tensors.
        per_layer: whether layers are handled separately.
    """
    sizes = [shape.numel() for shape in shapes]
    return sizes if per_layer else [sum(sizes)]
