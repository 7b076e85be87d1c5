"""Attacks that flip the signs of updates or the labels of training data."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from dataclasses import dataclass
from typing import ClassVar, Literal

import numpy as np
from torch import Tensor

from raysim._clients.client_blocks import Shards
from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError, CountOrZero, Positive
from raysim._exchange.channel.sender_state import Hostile, Sender
from raysim._exchange.channel.transform_base_classes import Attack
from raysim.attacks.poisoning import byzantine_example_indices


@dataclass(frozen=True)
class SignFlip(Attack):
    """Byzantine clients train honestly but send -scale x_i instead of x_i.

    With scale 1 this is also called the bit-flip attack.

    Paper: Li, Xu, Chen, Giannakis, Ling, RSA: Byzantine-Robust Stochastic Aggregation Methods for Distributed
    Learning from Heterogeneous Datasets, 2019, https://arxiv.org/abs/1811.03761.

    Args:
        hostile: the attackers: a fraction of all clients, drawn once, or a list of client numbers or names.
        scale: the factor, above 0.
    """

    example_fields = ({"hostile": 0.3},)

    hostile: Hostile
    scale: Positive = 1.0

    def lie(self, rows_HP: Tensor, key_H: Tensor, known: Mapping[str, Tensor]) -> Tensor:
        """Return the negative rows."""
        return rows_HP * -self.scale


@dataclass(frozen=True)
class LabelFlip(Attack):
    """Byzantine clients train on wrong labels m(y) and send their honest updates.

    With L classes, "reverse" is m(y) = L - 1 - y and "next" is m(y) = (y + 1) mod L. A list gives m for each class:
    with m(1) = 7 and all others unchanged, only ones are learned as sevens. In text, every next token is such a
    label. Test data and honest clients' data do not change; nor do the loaded arrays.

    Paper: Fang, Cao, Jia, Gong, Local Model Poisoning Attacks to Byzantine-Robust Federated Learning, 2020,
    https://arxiv.org/abs/1911.11815 (reverse); Tolpegin, Truex, Gursoy, Liu, Data Poisoning Attacks Against Federated
    Learning Systems, 2020, https://arxiv.org/abs/2007.08432 (one class learned as another).

    Args:
        hostile: the attackers: a fraction of all clients, drawn once, or a list of client numbers or names.
        mapping: m: "reverse", "next", or a list with a class for each class.
    """

    on_data: ClassVar[bool] = True
    example_fields = ({"hostile": 0.3},)

    hostile: Hostile
    mapping: Literal["reverse", "next"] | tuple[CountOrZero, ...] = "reverse"

    def poison(self, dataset: Dataset, shards: Shards, seed: int) -> Dataset:
        """Return the data with mapped labels for Byzantine clients' training examples, in a new array."""
        y = dataset.y_train
        if dataset.loss.of_network:
            raise ConfigError(
                "LabelFlip changes targets, but with ModelLoss the labels are among the network's inputs. Remove "
                "ModelLoss, or use an attack on updates, such as SignFlip."
            )
        if not np.issubdtype(y.dtype, np.integer):
            raise ConfigError(
                f"LabelFlip maps classes to classes, but this data set's targets are real numbers ({y.dtype}). Use "
                "data with class labels, or an attack on updates, such as SignFlip."
            )
        classes = max(dataset.outputs, int(y.max()) + 1)  # a single output means two classes
        wrong = self._label_mapping(classes).astype(y.dtype)
        at = byzantine_example_indices(self.hostile, shards, seed)
        y = y.copy()
        y[at] = np.where(y[at] < 0, y[at], wrong[y[at].clip(0)])  # -100 marks tokens without a label
        return dataclasses.replace(dataset, y_train=y)

    def _label_mapping(self, classes: int) -> np.ndarray:
        """Return m as an array over classes."""
        if self.mapping == "reverse":
            return np.arange(classes)[::-1]
        if self.mapping == "next":
            return (np.arange(classes) + 1) % classes
        if len(self.mapping) != classes or max(self.mapping) >= classes:
            raise ConfigError(
                f"LabelFlip.mapping must name one of the classes 0 to {classes - 1} for each of these {classes}, got "
                f"{list(self.mapping)}. Use {classes} numbers below {classes}, 'reverse' or 'next'."
            )
        return np.array(self.mapping)

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Return the rows unchanged."""
        return rows_CP, None
