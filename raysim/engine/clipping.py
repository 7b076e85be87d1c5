"""Clip gradients as ``torch.nn.utils.clip_grad_norm_`` does."""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor
from torch.linalg import vector_norm

ADDED = 1e-6  # to the norm, as in PyTorch


def clip(pieces: Sequence[Tensor], most: float | None) -> None:
    """Shorten each client's gradient in place, without waiting for a GPU.

    Args:
        pieces: all columns of the gradients, [C, any width] each.
        most: the largest norm; None for no limit.
    """
    if most is None:
        return
    norms = [vector_norm(piece, dim=1, keepdim=True) for piece in pieces]
    norm_C1 = norms[0] if len(norms) == 1 else vector_norm(torch.cat(norms, 1), dim=1, keepdim=True)
    factor_C1 = (most / (norm_C1 + ADDED)).clamp_(max=1)
    for piece in pieces:
        piece.mul_(factor_C1)
