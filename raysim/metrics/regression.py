"""Metrics of regression: R² and the mean absolute error."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import ClassVar, Literal

from torch import Tensor

from raysim._core.interfaces import Loss
from raysim._core.losses import name_of
from raysim._core.plugin import ConfigError
from raysim._exchange.evaluation.metric_interface import Metric


class OfNumbers(Metric):
    """A metric of regression."""

    def fit(self, loss: Loss, outputs: int) -> None:
        """Refuse models that classify."""
        if loss.outputs_per_class is not False:
            raise ConfigError(
                f"The metric {type(self).__name__} is for real numbers, but the loss {name_of(loss)} is for classes. "
                "Use MacroF1, BalancedAccuracy or AUROC."
            )


@dataclass(frozen=True)
class R2(OfNumbers):
    """R², the share of the targets' variance that a model explains: 1 - Σ (y - out)² / Σ (y - mean(y))².

    mean(y) is over the measured examples. With several outputs, R² is averaged over those with varying targets. It is
    undefined for a single example.

    Paper: none. The coefficient of determination.
    """

    def measure(self, out: Tensor, y: Tensor) -> float:
        """Compute it in double precision."""
        out_nO, y_nO = _as_2d_pair(out, y)
        if len(y_nO) < 2:
            return math.nan
        varies = (y_nO != y_nO[0]).any(0)
        out_nO, y_nO = out_nO[:, varies], y_nO[:, varies]
        return float((1 - (y_nO - out_nO).square().sum(0) / (y_nO - y_nO.mean(0)).square().sum(0)).mean())


@dataclass(frozen=True)
class MeanAbsoluteError(OfNumbers):
    """Mean absolute error, |out - y| averaged over examples and outputs, in the targets' unit.

    Paper: none.
    """

    better: ClassVar[Literal["max", "min"]] = "min"

    def measure(self, out: Tensor, y: Tensor) -> float:
        """Compute it in double precision."""
        out_nO, y_nO = _as_2d_pair(out, y)
        return float((out_nO - y_nO).abs().mean())


def _as_2d_pair(out: Tensor, y: Tensor) -> tuple[Tensor, Tensor]:
    """Return both as [n, outputs]; [n] becomes [n, 1]."""
    y_nO = y.double().reshape(len(y), -1) if len(y) else y.double().reshape(0, 1)
    return out.double().reshape(y_nO.shape), y_nO
