"""Label skew from a Dirichlet distribution."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
import torch

from raysim._clients.client_blocks import IndexVectors
from raysim._core import streams
from raysim._core.interfaces import Dataset, Partition
from raysim._core.plugin import ConfigError, Count, CountOrZero, Positive
from raysim.data.partitions.helpers import (
    by_label,
    class_labels,
    indices_per_client,
    require_examples,
    seeded_permutation,
)


@dataclass(frozen=True)
class Dirichlet(Partition):
    """Each class is divided among the clients in proportions drawn from a symmetric Dirichlet distribution.

    p_k ~ Dir(alpha, ..., alpha) over the clients for every class k; client i gets a share p_ki of that class.
    Large alpha is nearly IID, small alpha gives each class to few clients. Clients with fewer than ``min_examples``
    receive random examples from the largest clients, which are reduced to a common size.

    With ``equal_sizes``, every client draws its own mixture of the classes instead, q_i ~ Dir(alpha, ..., alpha), and
    gets ⌊n / N⌋ examples whose classes follow it. Once a class is used up, its clients draw from their other classes.

    Args:
        clients: number of clients.
        alpha: concentration, above 0: 100 is nearly IID, 0.1 strongly skewed.
        min_examples: minimum examples of a client; 0 permits empty clients.
        equal_sizes: give all clients the same number of examples.
        overlap: with ``equal_sizes``, deal a class again once it is used up. Every client then follows its mixture,
            but some examples belong to several clients, and others to none. Each client stores its own copy, and an
            example that is held out is so for all its clients.

    Paper: Yurochkin, Agarwal, Ghosh, Greenewald, Hoang, Khazaeni, Bayesian Nonparametric Federated Learning
    of Neural Networks, 2019, https://arxiv.org/abs/1905.12022; in Hsu, Qi, Brown, Measuring the Effects of
    Non-Identical Data Distribution for Federated Visual Classification, 2019,
    https://arxiv.org/abs/1909.06335, the proportions are drawn per client instead, over the classes
    """

    clients: Count
    alpha: Positive
    min_examples: CountOrZero = 1
    equal_sizes: bool = False
    overlap: bool = False

    def check(self) -> None:
        """Refuse an overlap that would have no effect."""
        if self.overlap and not self.equal_sizes:
            raise ConfigError(
                "Dirichlet.overlap needs equal_sizes=True, since otherwise no class is used up."
            )

    def split(self, data: Dataset, seed: int) -> IndexVectors:
        """Return one index vector per client."""
        label = class_labels(data, "Dirichlet")
        why = f"{self.min_examples} for each of {self.clients} clients; lower min_examples or clients"
        require_examples(data, self.clients, "Dirichlet", "no more clients than examples")
        require_examples(data, self.clients * self.min_examples, "Dirichlet", why)
        if self.equal_sizes:
            return self._split_equally(label, seed)
        owner = np.empty(len(label), np.int64)
        order = by_label(label, seed, "dirichlet")
        classes, number = np.unique(label, return_counts=True)
        # One class at a time is slow if there are thousands.
        at, together = 0, max(1, streams.PIECE // self.clients)
        for k in range(0, len(classes), together):
            sizes = self._sizes(classes[k : k + together], number[k : k + together], seed)
            end = at + int(sizes.sum())
            owner[order[at:end]] = np.repeat(np.tile(np.arange(self.clients), len(sizes)), sizes.ravel())
            at = end
        del order  # as large as what follows
        return indices_per_client(
            _fill_up_small_clients(owner, self.clients, self.min_examples, seed), self.clients
        )

    def _split_equally(self, label_n: np.ndarray, seed: int) -> IndexVectors:
        """Return clients of equal size, each with its own mixture of the classes."""
        _, examples_K = np.unique(label_n, return_counts=True)
        each = len(label_n) // self.clients
        class_NM = self._draw_classes(examples_K, each, seed)
        class_n = class_NM.ravel()
        nth_n = _count_earlier_equals(class_n) % examples_K[class_n]
        first_K = np.cumsum(examples_K) - examples_K
        index_NM = by_label(label_n, seed, "dirichlet")[first_K[class_n] + nth_n].reshape(class_NM.shape)
        return IndexVectors(np.sort(index_NM).ravel(), np.arange(self.clients + 1) * each)

    def _draw_classes(self, examples_K: np.ndarray, each: int, seed: int) -> np.ndarray:
        """Return the class of each client's examples, [N, M]. Clients take turns, so that none is left the dregs."""
        N, K = self.clients, len(examples_K)
        class_NM = np.empty((N, each), np.int64)
        missing_NM = np.ones((N, each), bool)
        left_K = examples_K.copy()
        while missing_NM.any():  # every further pass has a class fewer
            for ids in np.array_split(np.flatnonzero(missing_NM.any(1)), 1 + N * K // streams.PIECE):
                key_C = streams.key(seed, "partition", "mixtures", torch.from_numpy(ids))
                log_CK = streams.log_gamma_variate(key_C, self.alpha, K)
                log_CK[:, torch.from_numpy(left_K == 0)] = -torch.inf
                bound_CK = torch.softmax(log_CK, 1).cumsum(1)
                uniform_CM = streams.uniform(streams.key(key_C, "classes", int(left_K.sum())), each)
                drawn_CM = torch.searchsorted(bound_CK, uniform_CM * bound_CK[:, -1:], right=True).numpy()
                class_NM[ids] = np.where(missing_NM[ids], drawn_CM, class_NM[ids])
            if self.overlap:
                break
            column_n, client_n = np.nonzero(missing_NM.T)
            wanted_n = class_NM[client_n, column_n]
            is_served_n = _count_earlier_equals(wanted_n) < left_K[wanted_n]
            missing_NM[client_n[is_served_n], column_n[is_served_n]] = False
            left_K -= np.bincount(wanted_n[is_served_n], minlength=K)
        return class_NM

    def _sizes(self, label_K: np.ndarray, examples_K: np.ndarray, seed: int) -> np.ndarray:
        """Return the number of each class's examples for each client, [K, clients]; bounds between clients are rounded.

        Args:
            label_K: the classes.
            examples_K: number of examples of each class.
            seed: random seed for the proportions.
        """
        key_K = streams.key(seed, "partition", "proportions", torch.from_numpy(label_K.astype(np.int64)))
        # Normalised gamma variates are Dirichlet. Logarithms, as all may underflow for small alpha.
        proportion = torch.softmax(streams.log_gamma_variate(key_K, self.alpha, self.clients), 1).numpy()
        bound = np.rint(examples_K[:, None] * np.minimum(np.cumsum(proportion, 1), 1)).astype(np.int64)
        bound[:, -1] = examples_K
        return np.diff(bound, prepend=0)


def _count_earlier_equals(value_n: np.ndarray) -> np.ndarray:
    """Return for each of some natural numbers how often it has occurred before, [n]."""
    number_K = np.bincount(value_n)
    earlier_n = np.empty(len(value_n), np.int64)
    first_n = np.repeat(np.cumsum(number_K) - number_K, number_K)
    earlier_n[np.argsort(value_n, kind="stable")] = np.arange(len(value_n)) - first_n
    return earlier_n


def _fill_up_small_clients(owner: np.ndarray, clients: int, least: int, seed: int) -> np.ndarray:
    """Move examples from the largest clients to those with fewer than ``least``; return the new owners, [n]."""
    size = np.bincount(owner, minlength=clients)
    wanted = np.maximum(least - size, 0)
    if not wanted.any():
        return owner
    given = _donations_per_client(size, int(wanted.sum()))
    # Examples client by client, in random order within a client; the last ones of each donor move.
    order = by_label(owner, seed, "given examples")
    place_from_end = np.cumsum(size)[owner[order]] - np.arange(len(order))
    moving = order[place_from_end <= given[owner[order]]]
    moving = moving[seeded_permutation(len(moving), seed, "receivers")]
    owner = owner.copy()
    owner[moving] = np.repeat(np.arange(clients), wanted)
    return owner


def _donations_per_client(size: np.ndarray, number: int) -> np.ndarray:
    """Return how many examples each client gives, ``number`` in total, so that the largest end at a common size."""
    low, high = 0, int(size.max())
    while low < high:  # largest size that frees enough
        level = (low + high + 1) // 2
        if np.maximum(size - level, 0).sum() >= number:
            low = level
        else:
            high = level - 1
    given = np.maximum(size - low, 0)
    given[np.flatnonzero(given)[: int(given.sum()) - number]] -= 1
    return given
