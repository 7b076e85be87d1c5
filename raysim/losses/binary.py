"""Binary cross-entropy for one or several yes-no labels per example."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import Tensor
from torch.nn import functional as F

from raysim._core.interfaces import Dataset, Loss
from raysim._core.losses import columns, targets_in_output_layout
from raysim._core.plugin import ConfigError


@dataclass(frozen=True)
class BinaryCrossEntropy(Loss):
    """Binary cross-entropy of logits: -y log σ(out) - (1 - y) log(1 - σ(out)), averaged over outputs.

    For labels 0 and 1 the model has a single output. For several independent labels per example, targets are floats
    [n, outputs] of zeros and ones (or of probabilities), with one output each. Accuracy is the share of outputs on
    the right side of 0. For a network that ends in a sigmoid, use ``nn.BCELoss()``.

    Paper: none; the logistic loss of the textbooks.
    """

    outputs_per_class = None
    applies_sigmoid: ClassVar[bool] = True

    def per_example(self, out: Tensor, y: Tensor) -> Tensor:
        """Return the loss [B] of outputs and targets, [B] or [B, outputs] each."""
        out, y = columns("BinaryCrossEntropy", out, y)
        return F.binary_cross_entropy_with_logits(out, y.to(out.dtype), reduction="none").flatten(1).mean(-1)

    def with_gradient(self, out_COB: Tensor, y_CB: Tensor) -> tuple[Tensor, Tensor]:
        """Return the loss and (σ(out) - y) / outputs."""
        y_COB = targets_in_output_layout("BinaryCrossEntropy", out_COB, y_CB).to(out_COB.dtype)
        loss_CB = F.binary_cross_entropy_with_logits(out_COB, y_COB, reduction="none").mean(1)
        return loss_CB, out_COB.sigmoid().sub_(y_COB).div_(out_COB.shape[1])

    def hits(self, out: Tensor, y: Tensor) -> Tensor:
        """Return the share of outputs that are above 0 exactly if the label is 1, [B]."""
        out, y = columns("BinaryCrossEntropy", out, y)
        return ((out > 0) == (y > 0.5)).to(torch.float32).flatten(1).mean(-1)

    def applied_to(self, data: Dataset) -> Dataset:
        """Use a single output for labels."""
        labels, parts = data.y_train.dtype.kind != "f", (data.y_train, data.y_test)
        low, high = min(y.min() for y in parts), max(y.max() for y in parts)
        if low < 0 or high > 1 or (labels and data.y_train.ndim > 1):
            raise ConfigError(
                f"BinaryCrossEntropy needs labels 0 and 1, [n], or zeros and ones as floats, [n, outputs], but the "
                f"targets are {data.y_train.dtype} from {low:g} to {high:g}, of shape {list(data.y_train.shape)}. Use "
                f"{'CrossEntropy for more than two classes' if labels else 'SquaredError or Huber for amounts'}."
            )
        return dataclasses.replace(data, loss=self, outputs=1 if labels else data.outputs)
