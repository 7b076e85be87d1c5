"""The minibatches of several clients that take a local step together."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass

import torch
from torch import Tensor

from raysim._clients.neural_network.dropout_keys import select_keys


@dataclass
class Batch:
    """The examples of C clients in one local step.

    Args:
        x_CB: inputs, [C, B, ...].
        y_CB: labels or targets, [C, B, ...].
        weight_CB: weight of each example in its client's loss; rows sum to 1. None means 1/B each.
        key_C: keys for the random numbers of network and objective. None means evaluation mode: no dropout, and the
            objective does not change the inputs.
        normalises: batch normalisation uses this batch's statistics even without keys.
        at_once: examples of a client that pass through the network together, if a step has several batches.
        count_examples: returns each client's number of examples without padding, and does not wait for a GPU.
    """

    x_CB: Tensor
    y_CB: Tensor
    weight_CB: Tensor | None = None
    key_C: Tensor | None = None
    normalises: bool = False
    at_once: int | None = None
    count_examples: Callable[[], list[int]] | None = None

    def group_by_size(self) -> dict[int, list[slice]]:
        """Return the rows of the clients with each number of examples, as ranges. Padding comes last in a batch."""
        C, B = self.y_CB.shape[:2]
        if self.weight_CB is None:
            return {B: [slice(0, C)]}
        sizes = self.count_examples() if self.count_examples else (self.weight_CB > 0).sum(1).tolist()
        groups: dict[int, list[slice]] = {}
        first = 0
        for size, alike in itertools.groupby(sizes):
            rows = slice(first, first + len(list(alike)))
            groups.setdefault(size, []).append(rows)
            first = rows.stop
        return groups

    def without_padding(self, ranges: list[slice], size: int) -> Batch:
        """Return the batch of some clients who all have ``size`` examples."""
        x_AB, y_AB = (take_rows(t[:, :size], ranges) for t in (self.x_CB, self.y_CB))
        key_A = None if self.key_C is None else select_keys(self.key_C, lambda t: take_rows(t, ranges))
        return Batch(x_AB, y_AB, None, key_A, self.normalises)

    def rows(self, a: int, b: int) -> Batch:
        """Return the batch of clients a to b-1."""
        cut = lambda t: None if t is None else t[a:b]
        x_CB, y_CB = self.x_CB[a:b], self.y_CB[a:b]
        return Batch(x_CB, y_CB, cut(self.weight_CB), cut(self.key_C), self.normalises, self.at_once)

    def picked(self, index_A: Tensor) -> Batch:
        """Return the batch of the clients ``index_A``."""
        pick = lambda t: None if t is None else t[index_A]
        x_AB, y_AB = self.x_CB[index_A], self.y_CB[index_A]
        return Batch(x_AB, y_AB, pick(self.weight_CB), pick(self.key_C), self.normalises, self.at_once)


def take_rows(x_C: Tensor, ranges: list[slice]) -> Tensor:
    """Return some ranges of rows as one tensor; a view if there is one range."""
    if len(ranges) > 1:
        return torch.cat([x_C[rows] for rows in ranges])
    return x_C if ranges[0] == slice(0, len(x_C)) else x_C[ranges[0]]


def put_rows(x_C: Tensor, ranges: list[slice], x_A: Tensor) -> None:
    """Undo ``take_rows``."""
    for rows, part in zip(ranges, x_A.split([rows.stop - rows.start for rows in ranges]), strict=True):
        x_C[rows] = part
