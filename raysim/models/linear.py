"""A linear model."""

from __future__ import annotations

from dataclasses import dataclass

from torch import nn

from raysim._core.interfaces import Dataset, Model
from raysim.models.shapes import features


@dataclass(frozen=True)
class Linear(Model):
    """A linear map of the flattened input, W x + b: linear, logistic or softmax regression, depending on the loss.

    Paper: none. A standard model.

    Args:
        bias: whether to add b.
    """

    bias: bool = True

    def build(self, data: Dataset) -> nn.Module:
        """Build the layers."""
        return nn.Sequential(nn.Flatten(), nn.Linear(features(data, "Linear"), data.outputs, bias=self.bias))
