"""Placeholders for DP-SGD's batches ("lots" in Abadi et al.), which are sampled and counted when they are used.

A lot holds no examples, so only the backend "private" can compute anything from it. That draws a new batch for each
gradient, and so every gradient is counted, whichever rule or optimiser asks for it and however often.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.batches import Batches, ShardedTrainingSet
from raysim._clients.dpsgd.batches_and_noise import sample_poisson_batch
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._core import streams
from raysim._core.local_training_settings import Local

GRADIENTS = "private gradients"
"""With the number of the exchange, the name under which clients report how many they computed in it."""


class SampledPoissonBatches(NamedTuple):
    """A batch for each of some clients.

    Args:
        indices: positions of each client's examples in the training set; there may be none.
        expected_C: their expected numbers.
        key_C: keys for the network's random numbers and the augmentation.
        noise_C: keys of the noise.
    """

    indices: list[np.ndarray]
    expected_C: np.ndarray
    key_C: np.ndarray
    noise_C: np.ndarray


class PoissonBatchSampler:
    """Draws and counts the batches of a block's clients in one exchange.

    Args:
        local: batch size and privacy.
        examples: the training set.
        ids_C: the clients.
        key_C: their keys for this exchange. Noise that is used twice could be subtracted.
    """

    def __init__(self, local: Local, examples: ShardedTrainingSet, ids_C: np.ndarray, key_C: Tensor) -> None:
        assert local.privacy is not None
        self.local, self.privacy, self.examples = local, local.privacy, examples
        self._start_C, self._size_C = examples.shards.start_N[ids_C], examples.shards.sizes_N[ids_C]
        self._key_C = key_C.cpu()
        self.drawn_C = np.zeros(len(ids_C), np.int64)
        """Batches that each client has drawn."""

    def draw(self, place_A: np.ndarray) -> SampledPoissonBatches:
        """Return the next batch of the clients at these places of the block."""
        key_A = streams.key(self._key_C[place_A], torch.from_numpy(self.drawn_C[place_A]))
        self.drawn_C[place_A] += 1
        (batch_A, network_A, noise_A), size_A = streams.bits(key_A, 3).numpy().T.copy(), self._size_C[place_A]
        expected_A = np.minimum(size_A, self.local.examples_per_step or size_A)
        batches = map(sample_poisson_batch, batch_A.tolist(), size_A.tolist(), (expected_A / size_A).tolist())
        return SampledPoissonBatches(
            list(map(np.add, self._start_C[place_A], batches)), expected_A, network_A, noise_A
        )


@dataclass
class Lot(Batch):
    """Stands for the batch of a step; inputs and targets are empty, [C, 0].

    Args:
        sampler: draws the examples.
        place_C: the places of these clients in its block.
    """

    sampler: PoissonBatchSampler = field(kw_only=True)
    place_C: np.ndarray = field(kw_only=True)

    def rows(self, a: int, b: int) -> Lot:
        """Return the lot of clients a to b-1."""
        return self.picked(torch.arange(a, min(b, len(self.place_C))))

    def picked(self, index_A: Tensor) -> Lot:
        """Return the lot of the clients ``index_A``."""
        none_A0, key_A = self.x_CB[: len(index_A)], None if self.key_C is None else self.key_C[index_A]
        place_A = self.place_C[index_A.cpu().numpy()]
        return replace(self, x_CB=none_A0, y_CB=none_A0, key_C=key_A, place_C=place_A)


class Lots(Batches):
    """The lots of some clients for one round of local training.

    Args:
        sampler: draws the examples.
        place_C: the clients' places in its block.
        steps_C: their local steps, in decreasing order.
        key_C: their keys for this round on the CPU, from which an optimiser may draw.
    """

    def __init__(
        self, sampler: PoissonBatchSampler, place_C: np.ndarray, steps_C: np.ndarray, key_C: Tensor
    ) -> None:
        self.sampler, self.place_C, self.key_C, self.keys = sampler, place_C, key_C, False
        self.steps_C, self.steps = steps_C, int(steps_C.max(initial=0))

    def during(self, steps: range) -> Lots:
        """The lots of some consecutive steps, which all clients take, numbered from 0."""
        key_C = streams.key(self.key_C, "from step", steps.start) if steps.start else self.key_C
        part = Lots(self.sampler, self.place_C, np.full_like(self.steps_C, len(steps)), key_C)
        part.keys = self.keys
        return part

    def at(self, step: int, keep: bool = False) -> Lot:
        """The lot of the clients that train at ``step``."""
        C = self.active(step)
        device = self.sampler.examples.device
        none_C0 = torch.empty(C, 0, device=device)
        key_C = streams.key(self.key_C[:C], "step", step).to(device) if self.keys else None
        return Lot(none_C0, none_C0, key_C=key_C, sampler=self.sampler, place_C=self.place_C[:C])
