"""Cross-entropy with smoothed labels."""

from __future__ import annotations

from dataclasses import dataclass

from torch import Tensor

from raysim._core.losses import CrossEntropy
from raysim._core.plugin import BelowOne


@dataclass(frozen=True)
class LabelSmoothing(CrossEntropy):
    """Cross-entropy with smoothed labels (1 - s) onehot(y) + s/K for K classes.

    -(1 - s) log p_y - s/K Σ_k log p_k with p = softmax(out), as in torch's ``CrossEntropyLoss(label_smoothing=s)``.
    Test losses are smoothed too, so they are above 0 for every model.

    Paper: Szegedy, Vanhoucke, Ioffe, Shlens, Wojna, Rethinking the Inception Architecture for Computer Vision, 2015,
    https://arxiv.org/abs/1512.00567.

    Args:
        smoothing: s, the probability that is spread evenly over all classes.
    """

    smoothing: BelowOne = 0.1

    def per_position(self, out: Tensor, y: Tensor) -> Tensor:
        """Return cross-entropy + s (out_y - mean(out)), which equals the formula above."""
        loss = super().per_position(out, y)
        return loss + self.smoothing * (out.gather(-1, y.unsqueeze(-1)).squeeze(-1) - out.mean(-1))

    def with_gradient(self, out_COB: Tensor, y_CB: Tensor) -> tuple[Tensor, Tensor]:
        """Return the loss and softmax(out) - (1 - s) onehot(y) - s/K."""
        index_C1B, s = y_CB.unsqueeze(1), self.smoothing
        loss_CB, grad_COB = super().with_gradient(out_COB, y_CB)
        apart_CB = out_COB.gather(1, index_C1B).squeeze(1) - out_COB.mean(1)
        grad_COB.sub_(s / out_COB.shape[1]).scatter_(1, index_C1B, s, reduce="add")
        return loss_CB + s * apart_CB, grad_COB
