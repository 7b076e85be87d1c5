"""Metrics of probabilities: perplexity and calibration."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Literal

import torch
from torch import Tensor
from torch.nn import functional as F

from raysim._core.plugin import Count
from raysim.metrics.scores import OfClasses


@dataclass(frozen=True)
class Perplexity(OfClasses):
    """Perplexity, exp(-mean log p_y): the number of equally likely tokens with the same uncertainty.

    The mean is the cross-entropy over all tokens of all examples, whatever loss the model is trained on.

    Paper: Jelinek, Mercer, Bahl, Baker, Perplexity - a Measure of the Difficulty of Speech Recognition Tasks, 1977,
    https://doi.org/10.1121/1.2016299.
    """

    better: ClassVar[Literal["max", "min"]] = "min"
    of_probabilities: ClassVar[bool] = True

    def of_scores(self, scores_nK: Tensor, y_n: Tensor) -> Tensor:
        """Compute it in double precision; it may overflow to infinity."""
        return F.cross_entropy(scores_nK.double(), y_n).exp()

    def of_cross_entropy(self, loss: float) -> float | None:
        """Return exp(loss), but not for a subclass, which may measure something else."""
        return float(torch.tensor(loss, dtype=torch.float64).exp()) if type(self) is Perplexity else None


@dataclass(frozen=True)
class CalibrationError(OfClasses):
    """Expected calibration error: how far a model's confidence is from its accuracy, Σ_b n_b/n |acc_b - conf_b|.

    Examples fall into bins of equal width by their confidence, the largest probability; acc_b is the accuracy in a bin
    and conf_b its mean confidence. With few examples, such as a client's 20, it is large by chance.

    Paper: Guo, Pleiss, Sun, Weinberger, On Calibration of Modern Neural Networks, 2017,
    https://arxiv.org/abs/1706.04599.

    Args:
        bins: number of bins between 0 and 1; the paper uses 15.
    """

    better: ClassVar[Literal["max", "min"]] = "min"
    of_probabilities: ClassVar[bool] = True

    bins: Count = 15

    def of_scores(self, scores_nK: Tensor, y_n: Tensor) -> Tensor:
        """Sum confidence minus hits in each bin (b/bins, (b+1)/bins]."""
        confidence_n, named_n = scores_nK.double().softmax(1).max(1)
        if confidence_n.isnan().any():  # infinite scores
            return confidence_n.sum()
        bin_n = (confidence_n * self.bins).ceil().long().clamp(1, self.bins) - 1
        gap_b = torch.bincount(bin_n, confidence_n - (named_n == y_n).double(), self.bins)
        return gap_b.abs().sum() / len(y_n)
