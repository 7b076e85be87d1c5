"""Ranking metrics, which need no threshold: AUROC and average precision."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar

import numpy as np
import torch
from torch import Tensor

from raysim.metrics.scores import OfClasses, as_labels, is_multilabel, to_class_scores_and_labels

Areas = Callable[[np.ndarray, np.ndarray], np.ndarray]
"""(scores [n, K], membership of each class [n, K]) -> the metric of each class, [K]."""


@dataclass(frozen=True)
class AUROC(OfClasses):
    """Area under the ROC curve: the probability that an example of a class has a larger score for it than another one.

    Ties count half. With two classes it is that of class 1; with more, the mean over classes by probability
    (one-vs-rest, macro); with several labels per example, the mean over labels. Classes without examples among those
    measured are left out. It is undefined if only one class occurs.

    Paper: Fawcett, An Introduction to ROC Analysis, 2006, https://doi.org/10.1016/j.patrec.2005.10.010.
    """

    of_probabilities: ClassVar[bool] = True
    several_labels: ClassVar[bool] = True

    def measure(self, out: Tensor, y: Tensor) -> float:
        """Compute it from the ranks of the scores."""
        return _mean_over_classes(out, y, _auroc_per_class)


@dataclass(frozen=True)
class AveragePrecision(OfClasses):
    """Average precision: the area under the precision-recall curve in steps, Σ_t (R_t - R_{t-1}) P_t over thresholds t.

    With two classes it is that of class 1; with more, the mean over classes, one-vs-rest; with several labels per
    example, the mean over labels (mAP). Classes without examples among those measured are left out. It is undefined if
    only one class occurs.

    Paper: none. As ``average_precision_score`` in scikit-learn.
    """

    of_probabilities: ClassVar[bool] = True
    several_labels: ClassVar[bool] = True

    def measure(self, out: Tensor, y: Tensor) -> float:
        """Compute it with scikit-learn."""
        return _mean_over_classes(out, y, _average_precisions)


def _auroc_per_class(scores_nK: np.ndarray, true_nK: np.ndarray) -> np.ndarray:
    """Return (R - P (P + 1) / 2) / (P N), where R is the sum of the ranks of P positive among N negative examples."""
    from scipy.stats import rankdata

    positive_K = true_nK.sum(0, dtype=np.float64)
    ranks_K = (rankdata(scores_nK, axis=0) * true_nK).sum(0)
    return (ranks_K - positive_K * (positive_K + 1) / 2) / (positive_K * (len(true_nK) - positive_K))


def _average_precisions(scores_nK: np.ndarray, true_nK: np.ndarray) -> np.ndarray:
    from sklearn.metrics import average_precision_score

    columns = zip(true_nK.T, scores_nK.T, strict=True)
    return np.array([average_precision_score(true_n, scores_n) for true_n, scores_n in columns])


def _mean_over_classes(out: Tensor, y: Tensor, areas: Areas) -> float:
    """Average over the classes with both positive and negative examples; NaN if there are none."""
    scores_nK, true_nK = _one_vs_rest(out, y)
    defined_K = true_nK.any(0) & ~true_nK.all(0)
    if not defined_K.any() or scores_nK.isnan().any():
        return math.nan
    return float(areas(scores_nK[:, defined_K].numpy(), true_nK[:, defined_K].numpy()).mean())


def _one_vs_rest(out: Tensor, y: Tensor) -> tuple[Tensor, Tensor]:
    """Return scores and membership of each class or label, [n, K]; of two classes only the second."""
    if is_multilabel(y):
        return out, as_labels(y) == 1
    scores_nK, y_n = to_class_scores_and_labels(out, y)
    true_nK = y_n.unsqueeze(1) == torch.arange(scores_nK.shape[1])
    if scores_nK.shape[1] == 2:
        return (scores_nK[:, 1:] - scores_nK[:, :1]).double(), true_nK[:, 1:]
    return scores_nK.double().softmax(1), true_nK
