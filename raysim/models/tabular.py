"""A network for tables with numbers and categories."""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor, nn

from raysim._core.interfaces import Dataset, Model
from raysim._core.plugin import ConfigError, Count
from raysim.models.mlp import Activation, Hidden, dense, require_bounded_depth
from raysim.models.shapes import reject_model_computed_loss


class _Tabular(nn.Module):
    """Embeddings of all columns of categories, concatenated with the numbers, followed by other layers."""

    def __init__(self, categories: tuple[int, ...], embedding: int, layers: nn.Module) -> None:
        super().__init__()
        self.embeddings = nn.ModuleList(nn.Embedding(number, embedding) for number in categories)
        self.layers = layers

    def forward(self, categories: Tensor, numbers: Tensor | None = None) -> Tensor:
        """Return outputs [B, outputs] for categories [B, columns] int64 and numbers [B, columns]."""
        vectors = [embed(categories[:, i]) for i, embed in enumerate(self.embeddings)]
        return self.layers(torch.cat(vectors if numbers is None else [numbers, *vectors], dim=1))


@dataclass(frozen=True)
class Tabular(Model):
    """A multi-layer perceptron on a table's numbers and an embedding of each column of categories.

    Needs a ``Table`` with ``encode="integers"``. Categories that no training row has share one embedding.

    Paper: Guo, Berkhahn, Entity Embeddings of Categorical Variables, 2016, https://arxiv.org/abs/1604.06737

    Args:
        embedding: size of a category's embedding.
        hidden: width of each hidden layer, from input to output; () leaves a linear model.
        activation: activation after every hidden layer.
    """

    embedding: Count = 8
    hidden: Hidden = (64,)
    activation: Activation = "relu"

    def check(self) -> None:
        """Limit the number of layers."""
        require_bounded_depth("Tabular", self.hidden)

    def build(self, data: Dataset) -> nn.Module:
        """Build embeddings and layers for the data's columns."""
        reject_model_computed_loss(data, "Tabular")
        inputs = {given.name: given for given in data.inputs}
        if not data.categories or set(inputs) - {"numbers", "categories"}:
            raise ConfigError(
                "Tabular needs columns of categories with known numbers of categories. Use data.Table with "
                "encode='integers', or the model MLP, or your own network."
            )
        width = self.embedding * len(data.categories)
        width += inputs["numbers"].shape[0] if "numbers" in inputs else 0
        layers = nn.Sequential(*dense(width, self.hidden, self.activation, data.outputs))
        return _Tabular(data.categories, self.embedding, layers)
