"""The batches of a block in the order of a loop: all steps of one client, then those of the next."""

from __future__ import annotations

import functools
import itertools
import math
from collections.abc import Iterable, Iterator

import numpy as np
import torch
from torch import Tensor

from raysim._clients.batches import Batches
from raysim._clients.neural_network.dropout_keys import derive_key
from raysim._core import streams

GATHERED = 1 << 16
"""Numbers in the inputs that are gathered at once, which should stay in the cache until they are used."""


def iter_batches_by_client(batches: Batches) -> Iterator[tuple[Tensor, Tensor, Tensor | None]]:
    """Yield inputs, targets and key of each client's steps: what ``Batches.at`` has for it, without padding.

    A step of several batches has the examples of all; ``accumulation.iter_client_microbatches`` divides them.

    A step's examples may be overwritten once the next step is requested.
    """
    augment = batches.augment
    for (x_B, y_B), key in zip(_iter_step_examples(batches), _step_random_keys(batches), strict=False):
        if augment and key is not None:
            x_B = augment(x_B[None], derive_key(key, "augment"))[0]
        yield x_B, y_B, key


def _step_random_keys(batches: Batches) -> Iterable[Tensor | None]:
    """Return the key of each client's steps; None for each if nothing draws from them."""
    steps_C = batches.steps_C
    if not (batches.augment or (batches.keys and batches.draws)):
        return itertools.repeat(None)
    if batches.examples.device.type != "cpu":
        keys = batches.step_keys
        return (keys.of_client(k, c) for c, steps in enumerate(steps_C) for k in range(steps))
    key_CK = streams.key(batches.key_C[:, None], "step", torch.arange(batches.steps))
    return _flatten_steps(key_CK, steps_C).unbind()


def _iter_step_examples(batches: Batches) -> Iterator[tuple[Tensor, Tensor]]:
    """Yield each step's examples. Several steps are gathered at once, and a client's full batch only once."""
    gatherings, steps_C = _group_indices_for_gather(batches), iter(batches.steps_C)
    for number, (index_n, sizes) in enumerate(gatherings):
        x_n, y_n = batches.examples.take(
            index_n, then=functools.partial(_upcoming_example_indices, batches, number + 1)
        )
        for step in zip(x_n.split_with_sizes(sizes), y_n.split_with_sizes(sizes), strict=True):
            yield from [step] * (next(steps_C) if batches.full else 1)


def _group_indices_for_gather(batches: Batches) -> list[tuple[Tensor, list[int]]]:
    """Return the positions of the examples that are gathered at once, and the sizes of the batches among them."""
    number_C = np.minimum(batches.steps_C, 1) if batches.full else batches.steps_C
    index_SB = _flatten_steps(batches.index_KCB.transpose(0, 1), number_C)
    if batches.weight_CKB is None:
        index_n, sizes = index_SB.flatten(), [batches.width] * len(index_SB)
    else:
        real_SB = (_flatten_steps(batches.weight_CKB, number_C) > 0).to(index_SB.device)
        index_n, sizes = index_SB[real_SB], real_SB.sum(1).tolist()
    shape = getattr(batches.examples, "source", batches.examples.x).shape
    together = max(1, GATHERED // max(1, batches.width * math.prod(shape[1:])))
    groups = [sizes[s : s + together] for s in range(0, len(sizes), together)]
    return list(zip(index_n.split_with_sizes([sum(group) for group in groups]), groups, strict=True))


def _flatten_steps(values_CK: Tensor, steps_C: np.ndarray) -> Tensor:
    """Return the values of the steps that clients take, client after client: [S, ...]."""
    if (steps_C == values_CK.shape[1]).all():
        return values_CK.flatten(0, 1)
    return torch.cat([values_K[:steps] for values_K, steps in zip(values_CK, steps_C, strict=True)])


def _upcoming_example_indices(batches: Batches | None, first: int) -> Iterator[Tensor]:
    """Yield the examples that will be requested next, also in later blocks, so that they can be read ahead."""
    while batches is not None:
        yield from (index_n for index_n, _ in _group_indices_for_gather(batches)[first:])
        batches, first = batches.next(), 0
