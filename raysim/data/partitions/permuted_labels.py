"""Groups of clients that number the classes differently."""

from __future__ import annotations

import itertools
import math
from dataclasses import dataclass

import numpy as np

from raysim._core import streams
from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError
from raysim.data.partitions.helpers import class_labels
from raysim.data.partitions.shifted import Shifted


@dataclass(frozen=True)
class PermutedLabels(Shifted):
    """Split as another partition does, and permute the labels of client i by permutation number i mod groups.

    The first group keeps its labels, and the others draw distinct permutations, so no single model can serve all. A
    client's held-out examples change too, and the test set becomes the same mixture of groups. Public data and further
    test sets stay as they are.

    Paper: Sattler, Müller, Samek, Clustered Federated Learning: Model-Agnostic Distributed Multi-Task Optimization
    under Privacy Constraints, 2019, https://arxiv.org/abs/1910.01991

    Args:
        partition: splits the examples, by their original labels.
        groups: number of permutations.
    """

    example_fields = ({"partition": {"name": "IID", "clients": 8}},)

    def shift(
        self, x_n: np.ndarray, y_n: np.ndarray, group_n: np.ndarray, data: Dataset, seed: int
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return the same inputs, and each group's labels."""
        class_labels(data, "PermutedLabels")
        label_GK = self.permutations(max(2, data.outputs), seed)  # two classes may share one output
        new_n = label_GK[group_n, y_n.clip(min=0)].astype(y_n.dtype)
        return x_n, np.where(y_n < 0, y_n, new_n)

    def permutations(self, classes: int, seed: int) -> np.ndarray:
        """Return the label that each group gives to each class, [groups, classes]."""
        most = math.factorial(min(classes, 20))
        if self.groups > most:
            raise ConfigError(
                f"PermutedLabels.groups is {self.groups}, but {classes} classes have only {most} permutations. Use at "
                f"most {most}."
            )
        found = dict.fromkeys([tuple(range(classes))])
        draws = itertools.count()
        while len(found) < self.groups:
            key = streams.key(seed, "permuted labels", next(draws))
            found[tuple(streams.order(key, classes))] = None
        return np.array(list(found))
