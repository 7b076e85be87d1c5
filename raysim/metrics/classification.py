"""Metrics of predicted classes: macro F1, balanced accuracy, top-k accuracy."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import Tensor

from raysim._core.interfaces import Loss
from raysim._core.plugin import ConfigError, Count
from raysim.metrics.scores import OfClasses, as_labels, is_multilabel

PIECE = 1 << 18
"""Logits that are compared at once. Sums of comparisons take 8 bytes for each, more than the logits themselves."""


@dataclass(frozen=True)
class MacroF1(OfClasses):
    """Macro F1: the unweighted mean over classes of F1 = 2 TP / (2 TP + FP + FN).

    Only classes that occur among the measured examples count: others have no recall, so their F1 would be 0 whatever
    the model predicts. Examples predicted as such a class still count as missed in their own. With two classes, both
    count. With several labels per example, the mean is over labels, and a label is predicted if its output is above 0.

    Paper: none; it is ``f1_score(average="macro", labels=np.unique(y))`` in scikit-learn.
    """

    several_labels: ClassVar[bool] = True

    def measure(self, out: Tensor, y: Tensor) -> float:
        """Handle several labels per example."""
        if not is_multilabel(y):
            return super().measure(out, y)
        named, true = out > 0, as_labels(y) == 1
        return math.nan if out.isnan().any() else _macro_f1((named & true).sum(0), named.sum(0), true.sum(0))

    def of_scores(self, scores_nK: Tensor, y_n: Tensor) -> float:
        """Compute it from the counts of each class."""
        return _macro_f1(*_per_class_counts(scores_nK, y_n))


@dataclass(frozen=True)
class BalancedAccuracy(OfClasses):
    """Balanced accuracy: the mean over classes of their recall.

    Only classes that occur among the measured examples count; with a single one it equals accuracy.

    Paper: Brodersen, Ong, Stephan, Buhmann, The Balanced Accuracy and Its Posterior Distribution, 2010,
    https://doi.org/10.1109/ICPR.2010.764.
    """

    def of_scores(self, scores_nK: Tensor, y_n: Tensor) -> Tensor:
        """Average the recall of each class."""
        correct_K, _, total_K = _per_class_counts(scores_nK, y_n)
        occurs = total_K > 0
        return (correct_K[occurs].double() / total_K[occurs]).mean()


@dataclass(frozen=True)
class TopKAccuracy(OfClasses):
    """Top-k accuracy: the share of examples with their class among the k largest logits.

    Ties are broken by the order of classes, so that constant logits do not count as correct.

    Paper: none. ImageNet's challenge uses top-5.

    Args:
        k: number of largest logits, fewer than classes.
    """

    k: Count = 5

    @property
    def column(self) -> str:
        """Return a name with k: ``top5_accuracy``."""
        return f"top{self.k}_accuracy"

    def fit(self, loss: Loss, outputs: int) -> None:
        """Refuse a k with which every prediction is correct."""
        super().fit(loss, outputs)
        classes = max(outputs, 2)
        if self.k >= classes:
            raise ConfigError(
                f"TopKAccuracy.k is {self.k}, but there are {classes} classes, so every model would score 1. "
                f"Use a k below {classes}."
            )

    def of_scores(self, scores_nK: Tensor, y_n: Tensor) -> Tensor:
        """Count the classes ranked before the correct one."""
        size = max(1, PIECE // scores_nK.shape[1])
        before_n = torch.cat(
            [_rank_of_true_class(*part) for part in zip(scores_nK.split(size), y_n.split(size), strict=True)]
        )
        return (before_n < self.k).double().mean()


def _rank_of_true_class(scores_nK: Tensor, y_n: Tensor) -> Tensor:
    """Count the classes that rank before the correct one, [n]."""
    own_n1, label_n1 = scores_nK.gather(1, y_n.unsqueeze(1)), y_n.unsqueeze(1)
    earlier = torch.arange(scores_nK.shape[1]) < label_n1
    return ((scores_nK > own_n1) | (scores_nK == own_n1) & earlier).sum(1)


def _per_class_counts(scores_nK: Tensor, y_n: Tensor) -> tuple[Tensor, Tensor, Tensor]:
    """Count each class's true positives, predictions and examples, [K] each."""
    predicted_n, classes = scores_nK.argmax(1), scores_nK.shape[1]
    count = lambda labels_n: torch.bincount(labels_n, minlength=classes)
    return count(y_n[predicted_n == y_n]), count(predicted_n), count(y_n)


def _macro_f1(correct_K: Tensor, predicted_K: Tensor, total_K: Tensor) -> float:
    """Average 2 TP / (TP + FP + TP + FN) over classes with examples; NaN if there are none."""
    occurs = total_K > 0
    return float((2 * correct_K[occurs].double() / (predicted_K + total_K)[occurs]).mean())
