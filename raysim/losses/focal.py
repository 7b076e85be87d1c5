"""Focal loss, which gives little weight to examples that the model already classifies well."""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor

from raysim._core.losses import CrossEntropy
from raysim._core.plugin import NonNegative

_LEAST = 1e-12  # smallest 1 - p, because a power of 0 has no gradient


@dataclass(frozen=True)
class Focal(CrossEntropy):
    """Focal loss, -(1 - p_y)^γ log p_y with p = softmax(out). γ = 0 gives cross-entropy.

    For the paper's α, a weight for each class, wrap it in ``ClassWeights``.

    Paper: Lin, Goyal, Girshick, He, Dollár, Focal Loss for Dense Object Detection, 2017,
    https://arxiv.org/abs/1708.02002.

    Args:
        gamma: γ; larger values give less weight to examples that are already right.
    """

    gamma: NonNegative = 2.0

    def per_position(self, out: Tensor, y: Tensor) -> Tensor:
        """Return cross-entropy times (1 - p_y)^γ."""
        loss = super().per_position(out, y)
        return _one_minus_probability(loss).pow(self.gamma) * loss

    def with_gradient(self, out_COB: Tensor, y_CB: Tensor) -> tuple[Tensor, Tensor]:
        """Return the loss l(c) = (1 - e^-c)^γ c of the cross-entropy c, and its gradient.

        The gradient is l'(c) (softmax(out) - onehot(y)).
        """
        loss_CB, grad_COB = super().with_gradient(out_COB, y_CB)
        doubt_CB = _one_minus_probability(loss_CB)
        factor_CB = doubt_CB.pow(self.gamma)
        slope_CB = factor_CB * (1 + self.gamma * torch.exp(-loss_CB) * loss_CB / doubt_CB)
        return factor_CB * loss_CB, grad_COB.mul_(slope_CB.unsqueeze(1))


def _one_minus_probability(loss: Tensor) -> Tensor:
    """Return 1 - p from -log p."""
    return (-torch.expm1(-loss)).clamp_min(_LEAST)
