"""The minibatches of several clients that take a local step together."""

from __future__ import annotations

from dataclasses import dataclass

from torch import Tensor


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
    """

    x_CB: Tensor
    y_CB: Tensor
    weight_CB: Tensor | None = None
    key_C: Tensor | None = None
    normalises: bool = False
    at_once: int | None = None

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
