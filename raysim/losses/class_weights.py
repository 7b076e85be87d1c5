"""Class weights for any loss of labels."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass
from typing import Literal

import numpy as np
import torch
from torch import Tensor

from raysim._core.interfaces import Dataset, Loss
from raysim._core.losses import AnyLoss, CrossEntropy, name_of
from raysim._core.plugin import ConfigError, NonNegative


@dataclass(frozen=True)
class ClassWeights(Loss):
    """Another loss with a weight for each example's class: w_y loss(out, y).

    "balanced" sets w_k = n / (K n_k), where n_k of the n training examples of all clients are of class k, and K
    classes occur. Every class then has the same share in the sum, and the mean weight is 1. A class without training
    examples gets weight 1.

    Batches are averaged as usual, Σ_i w_i loss_i / B. Torch's ``CrossEntropyLoss(weight=w)`` divides by the sum of the
    batch's weights instead of B, so in torch an example's share depends on the rest of the batch. The reported loss is
    weighted too; accuracy is not.

    Paper: King, Zeng, Logistic Regression in Rare Events Data, 2001,
    https://doi.org/10.1093/oxfordjournals.pan.a004868.

    Args:
        weights: "balanced", or one number for each class.
        loss: the loss to weight.
    """

    weights: Literal["balanced"] | tuple[NonNegative, ...] = "balanced"
    loss: AnyLoss = dataclasses.field(default_factory=CrossEntropy)

    def check(self) -> None:
        """Require a loss of labels and logits."""
        object.__setattr__(self, "outputs_per_class", self.loss.outputs_per_class)
        if self.loss.outputs_per_class is False:
            raise ConfigError(
                f"ClassWeights.loss is {name_of(self.loss)}, which is for real numbers and has no classes. Use "
                "CrossEntropy, LabelSmoothing, Focal or BinaryCrossEntropy."
            )
        if self.loss.of_batch:
            raise ConfigError(
                "ClassWeights.loss is BatchLoss, a single number for a batch of all classes. Weight its examples in "
                "your function, and use ClassWeights as BatchLoss.measure."
            )
        if self.loss.of_network:
            raise ConfigError(
                f"ClassWeights.loss is {name_of(self.loss)}, which networks compute themselves. Use CrossEntropy, and "
                "let the network return its scores."
            )

    @property
    def reads_all_labels(self) -> bool:  # type: ignore[override]  # it depends on a field
        """True if the weights come from the counts of labels."""
        return self.weights == "balanced"

    def per_example(self, out: Tensor, y: Tensor) -> Tensor:
        """Return the weighted loss [B] for labels ``y`` [B]."""
        weight_B = self._example_weights(y)  # first, because a user's loss may write to the labels
        return weight_B * self.loss.per_example(out, y)

    def with_gradient(self, out_COB: Tensor, y_CB: Tensor) -> tuple[Tensor, Tensor]:
        """Return the weighted loss and gradient."""
        weight_CB = self._example_weights(y_CB)
        loss_CB, grad_COB = self.loss.with_gradient(out_COB, y_CB)
        return weight_CB * loss_CB, grad_COB.mul_(weight_CB.unsqueeze(1))

    def hits(self, out: Tensor, y: Tensor) -> Tensor | None:
        """Return the hits of the inner loss."""
        return self.loss.hits(out, y)

    def applied_to(self, data: Dataset) -> Dataset:
        """Compute balanced weights from the data."""
        y = data.y_train
        classes = data.outputs
        if y.ndim != 1 or y.dtype.kind not in "iu":
            raise ConfigError(
                f"ClassWeights needs one label for each example, [n] integers, but the targets are {y.dtype} "
                f"{list(y.shape)}. Use the loss {name_of(self.loss)} itself."
            )
        inner = self.loss.applied_to(data)
        weights = balanced_weights(y, classes) if isinstance(self.weights, str) else self.weights
        if len(weights) != classes:
            raise ConfigError(
                f"ClassWeights.weights has {len(weights)} numbers, but there are {classes} classes. Give one for "
                "each, or 'balanced'."
            )
        applied = dataclasses.replace(self, weights=weights, loss=inner.loss)
        object.__setattr__(applied, "_balances", isinstance(self.weights, str))
        return dataclasses.replace(inner, loss=applied)

    def fitted(self, y: np.ndarray) -> ClassWeights:
        """Return the same loss, with balanced weights recomputed from the labels that are trained on, [n]."""
        if not getattr(self, "_balances", False) or isinstance(self.weights, str):
            return self
        fitted = dataclasses.replace(self, weights=balanced_weights(y, len(self.weights)))
        object.__setattr__(fitted, "_balances", True)
        return fitted

    def _example_weights(self, y: Tensor) -> Tensor:
        if isinstance(self.weights, str):
            raise ConfigError("ClassWeights.weights='balanced' needs the data: call applied_to(data) first.")
        return torch.tensor(self.weights, dtype=torch.float32, device=y.device)[y]


def balanced_weights(y: np.ndarray, classes: int) -> tuple[float, ...]:
    """Return weights n / (K n_k) for each of the K classes k with examples, and 1 for others.

    Args:
        y: labels, [n].
        classes: the number of classes.
    """
    count_K = np.bincount(y, minlength=classes)
    number = np.count_nonzero(count_K)
    return tuple(np.where(count_K, len(y) / (number * np.maximum(count_K, 1)), 1.0).tolist())
