"""Huber's loss, quadratic for small errors and linear for large ones."""

from __future__ import annotations

from dataclasses import dataclass

from torch import Tensor
from torch.nn import functional as F

from raysim._core.interfaces import Loss
from raysim._core.losses import columns, targets_in_output_layout
from raysim._core.plugin import Positive


@dataclass(frozen=True)
class Huber(Loss):
    """Huber's loss, summed over outputs: e²/2 for an error |e| ≤ δ, and δ (|e| - δ/2) beyond.

    Paper: Huber, Robust Estimation of a Location Parameter, 1964, https://doi.org/10.1214/aoms/1177703732.

    Args:
        delta: δ, the error above which the loss grows linearly, in the targets' unit.
    """

    outputs_per_class = False

    delta: Positive = 1.0

    def per_example(self, out: Tensor, y: Tensor) -> Tensor:
        """Return the loss [B] of outputs and targets [B, outputs]; [B] means [B, 1]."""
        out, y = columns("Huber", out, y)
        return F.huber_loss(out, y, reduction="none", delta=self.delta).flatten(1).sum(-1)

    def with_gradient(self, out_COB: Tensor, y_CB: Tensor) -> tuple[Tensor, Tensor]:
        """Return the loss and out - y, clipped to ±δ."""
        y_COB = targets_in_output_layout("Huber", out_COB, y_CB)
        loss_CB = F.huber_loss(out_COB, y_COB, reduction="none", delta=self.delta).sum(1)
        return loss_CB, (out_COB - y_COB).clamp_(-self.delta, self.delta)
