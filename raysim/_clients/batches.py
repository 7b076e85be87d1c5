"""Mini-batches for local training, gathered for several clients at once.

Clients are ordered by decreasing number of steps, so the clients that still train at a step are always the first ones,
and no step is padded. A batch that is shorter than the others is padded with examples of weight zero.

In shapes, C counts clients, K local steps, B the examples of a batch, and E epochs.
"""

from __future__ import annotations

import copy
import functools
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any, ClassVar

import numpy as np
import torch
from torch import Tensor

from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.lazy_permutation import permutation_values_at
from raysim._clients.datasets.shared_partition_sampler import ExampleSequences
from raysim._clients.hardware import gpu_memory
from raysim._clients.neural_network.dropout_keys import StepKeys, derive_key
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._core import streams
from raysim._core.local_training_settings import Local, cut_to_multiple

MASKS_AHEAD = 1 << 24
"""Most dropout mask elements that a GPU draws ahead for later steps. For larger masks, launch overhead is minor."""

Positions = tuple[Tensor, Tensor]
"""Each client's positions in the training set, padded to the largest client, and which are real: [C, B] each."""


@dataclass
class ShardedTrainingSet:
    """The training set on a device, stored client after client.

    Args:
        x: inputs of all clients, [n, ...].
        y: their labels or targets, [n, ...].
        shards: where each client's examples are.
        augment: data augmentation of all clients' inputs, (x_CB, key_C) -> x_CB, or None.
    """

    x: Tensor
    y: Tensor
    shards: Shards
    augment: Callable[[Tensor, Tensor], Tensor] | None = None
    _x: Tensor | None = None
    _y: Tensor | None = None
    in_memory: ClassVar[bool] = True
    """True if ``x`` is on the training device; otherwise batches are streamed (see ``examples_on_disk.py``)."""
    vast = False
    """True if clients may have too many examples to shuffle all of them in each round."""

    @property
    def device(self) -> torch.device:
        """The device of the batches."""
        return self.x.device

    def release(self) -> None:
        """Free the memory of the last batch."""
        self._x = self._y = None

    def at(self, index: Tensor) -> tuple[Tensor, Tensor]:
        """Inputs and labels at ``index``, which may have several axes."""
        index = index.to(self.x.device)
        return self.x[index], self.y[index]

    def take(
        self, index: Tensor, keep: bool = False, then: Callable[[], Iterator[Tensor]] | None = None
    ) -> tuple[Tensor, Tensor]:
        """Return inputs and labels at ``index`` (one axis), in a buffer that the next call overwrites.

        Reusing one buffer for all batches keeps it in the processor's cache.

        Args:
            index: positions in the training set.
            keep: return new memory instead.
            then: returns the positions that will be requested next, for examples that are read from disk.
        """
        if keep:
            return self.x.index_select(0, index), self.y.index_select(0, index)
        if self._x is None or self._y is None or len(self._x) < len(index):
            self.release()
            self._x, self._y = (t.new_empty(len(index), *t.shape[1:]) for t in (self.x, self.y))
        x = self._x[: len(index)]
        y = self._y[: len(index)]
        return torch.index_select(self.x, 0, index, out=x), torch.index_select(self.y, 0, index, out=y)


class Batches:
    """The batches of some clients for one round of local training, step by step.

    Args:
        local: steps, batch size and order.
        examples: the training set.
        ids_C: clients, ordered by decreasing number of steps.
        key_C: their random keys for this round. They stay on the CPU, where hashing costs less than a GPU launch.
        width: pad every batch to this many examples; None for the largest batch here.
        keys: give each batch a random key, which network and objective take as the sign that clients train.
        draws: whether network or objective use the key, so that each step needs its own.
        steps_C: local steps of each client; None for those of ``local``.
        sequences: what the clients read next, if they share the training set.
    """

    def __init__(
        self,
        local: Local,
        examples: ShardedTrainingSet,
        ids_C: np.ndarray,
        key_C: Tensor,
        width: int | None = None,
        keys: bool = False,
        draws: bool = True,
        steps_C: np.ndarray | None = None,
        sequences: ExampleSequences | None = None,
    ) -> None:
        assert (sequences is None) == (examples.shards.sharing is None)
        self.examples = examples
        self.sequences = sequences
        self.key_C = key_C.cpu()
        self._step_keys: StepKeys | None = None
        self.size_C = examples.shards.sizes_N[ids_C]
        self.keys = keys
        self.draws = draws
        self.augment = examples.augment
        start = examples.shards.start_N[ids_C]
        sizes = self.size_C
        self.steps_C = local.steps_of(sizes) if steps_C is None else steps_C
        self.steps = int(self.steps_C.max(initial=0))
        self.full = local.batch_size is None
        self.filled = local.fills_batches(sequences is not None)
        """True if an epoch's last batch is filled from the next epoch. Only ``from_batch`` then shuffles."""
        self._multiple = local.epoch_multiple
        self.at_once = local.batch_size if local.accumulate > 1 else None
        """Examples that pass through the network together, if a step has several batches; ``at`` returns them all."""
        batch = min(int(sizes.max()), local.examples_per_step or int(sizes.max()))
        self._largest = batch
        self.width = width or batch
        self._fixed: Batch | None = None
        self.weight_CKB: Tensor | None = None
        self._counted: tuple[Tensor, np.ndarray] | None = None
        padded = self._has_padding() or self.width != batch
        if sequences is None:
            self.index_KCB = self._build_batch_indices(local, start, padded)
        else:
            self.index_KCB = self._build_shared_set_indices(sequences, padded)
        if not examples.in_memory:
            self.index_KCB = self.index_KCB.cpu()
        self.trials = 1
        """Trials of a sweep that train on these batches one after the other."""
        self.postponed: list[Callable[[], None]] | None = None
        """If set, a backend may defer its work: it returns unfilled tensors, and appends a function that fills them."""
        self.next: Callable[[], Batches | None] = lambda: None  # the next block's batches

    def _has_padding(self) -> bool:
        """Return whether some batch is smaller than the width."""
        if self.filled:
            return bool((self.size_C < self.width).any())
        return bool((self.size_C != self.width).any() if self.full else (self.in_epoch_C % self.width).any())

    @property
    def in_epoch_C(self) -> np.ndarray:
        """The examples that each client takes from an epoch, [C]."""
        return cut_to_multiple(self.size_C, self._multiple)

    @property
    def sampling_pool_size_C(self) -> np.ndarray:
        """The number of examples that each client's batches are drawn from, [C]."""
        sharing = self.examples.shards.sharing
        return self.size_C if sharing is None or self.full else np.full_like(self.size_C, sharing.examples)

    def part(self, a: int, b: int, width: int | None = None) -> Batches:
        """Return the batches of clients a..b-1, trimmed to the steps and width that they need, or to ``width``."""
        part = copy.copy(self)
        part._fixed = part._step_keys = None
        everyone = (a, b) == (0, len(self.size_C))
        if everyone and width in (None, self.width) and self.width <= self.size_C.max():
            return part  # nothing to cut off, as in most small rounds
        part.size_C = self.size_C[a:b]
        part.steps_C = self.steps_C[a:b]
        part.key_C = self.key_C[a:b]
        part.sequences = self.sequences and self.sequences.of(slice(a, b))
        part.steps, part.width = (
            int(part.steps_C.max(initial=0)),
            width or min(self.width, int(part.size_C.max())),
        )
        steps = slice(None) if self.full else slice(part.steps)
        part.index_KCB = self.index_KCB[steps, a:b, : part.width]
        if self.weight_CKB is not None:
            part.weight_CKB = self.weight_CKB[a:b, steps, : part.width] if part._has_padding() else None
        return part

    def during(self, steps: range) -> Batches:
        """The batches of some consecutive steps, which all clients take, numbered from 0."""
        part = copy.copy(self)
        part._step_keys = None
        taken = slice(steps.start, steps.stop)
        part.steps, part.steps_C, part._fixed = len(steps), np.full_like(self.steps_C, len(steps)), None
        if steps.start:  # otherwise these steps would reuse the random numbers of the round's first steps
            part.key_C = streams.key(self.key_C, "from step", steps.start)
        if not self.full:
            part.index_KCB = self.index_KCB[taken]
            part.weight_CKB = None if self.weight_CKB is None else self.weight_CKB[:, taken].contiguous()
        part.next = lambda: (after := self.next()) and after.during(steps)
        return part

    def from_batch(
        self, local: Local, start_C: np.ndarray, first_C: np.ndarray, order_C: Tensor | None = None
    ) -> Batches:
        """Return the same number of steps, with each client resuming after the batches that it has already had.

        Args:
            local: as for the class.
            start_C: where each client's examples begin.
            first_C: the batches that each client has had before.
            order_C: keys for the orders of each client's epochs, if batches are ``filled``; None for the stored order.
        """
        later = copy.copy(self)
        if order_C is None:
            index_KCB = later._build_batch_indices(local, start_C, self.weight_CKB is not None, first_C)
        else:
            index_KCB = torch.from_numpy(
                self._positions_across_epochs(local, first_C, order_C) + start_C[:, None]
            )
        later.index_KCB = index_KCB.to(self.index_KCB.device)
        later.next = lambda: None  # the next block's resume positions are not known yet
        return later

    def reading(self, sequences: ExampleSequences) -> Batches:
        """Return the same steps for clients that share the training set, read from other example sequences."""
        other = copy.copy(self)
        other.sequences = sequences
        index_KCB = other._build_shared_set_indices(sequences, padded=self.weight_CKB is not None)
        other.index_KCB = index_KCB.to(self.index_KCB.device)
        other.next = lambda: None  # the next block's resume positions are not known yet
        return other

    def repeated(self, times: int) -> Batches:
        """The same batches with every client repeated, its copies one after the other."""
        if times == 1:
            return self
        repeated = copy.copy(self)
        repeated.size_C = self.size_C.repeat(times)
        repeated.steps_C = self.steps_C.repeat(times)
        repeated.key_C = self.key_C.repeat_interleave(times, 0)
        repeated.sequences = self.sequences and self.sequences.of(np.arange(len(self.size_C)).repeat(times))
        repeated.index_KCB = self.index_KCB.repeat_interleave(times, 1)
        if self.weight_CKB is not None:
            repeated.weight_CKB = self.weight_CKB.repeat_interleave(times, 0)
        repeated._fixed = None
        following = self.next
        repeated.next = lambda: (after := following()) and after.repeated(times)
        return repeated

    def _build_batch_indices(
        self, local: Local, start_C: np.ndarray, padded: bool, first_C: np.ndarray | None = None
    ) -> Tensor:
        """Return each step's indices into the training set, [K, C, B]; set ``weight_CKB`` if batches are padded."""
        device = self.examples.device
        batch = local.examples_per_step
        used_C = self.in_epoch_C
        each = np.array([self.size_C, start_C, -(-used_C // (batch or 1)), used_C])[:, None, :, None]
        # For few numbers NumPy is several times as fast as torch. A GPU gets a single copy, and computes the rest.
        on_cpu = device.type == "cpu"
        size_1C1, start_1C1, per_epoch_1C1, used_1C1 = each if on_cpu else torch.from_numpy(each).to(device)
        arange: Any = np.arange if on_cpu else functools.partial(torch.arange, device=device)
        step_K11 = arange(1 if self.full else self.steps).reshape(-1, 1, 1)
        # Positions in the epoch's order, and then in the client's data.
        batch_KC1 = step_K11
        if first_C is not None:
            batch_KC1 = step_K11 + (first_C if on_cpu else torch.from_numpy(first_C).to(device))[:, None]
        position_KCB = batch_KC1 % per_epoch_1C1 * (batch or 0) + arange(self.width)
        if self.filled:  # every step has the same padding
            position_KCB = position_KCB - position_KCB[..., :1]
        if batch and self.width > batch:  # only padding beyond the batch
            position_KCB[..., batch:] = int(self.size_C.max())
        chosen_KCB = position_KCB
        shuffles = local.shuffle and self.steps and not self.filled
        if batch and shuffles and self.examples.vast:
            epoch_KC1 = torch.as_tensor(step_K11 // per_epoch_1C1).cpu()
            key_KC1 = streams.key(self.key_C[:, None], "order", epoch_KC1).numpy()
            within_KCB = np.minimum(torch.as_tensor(position_KCB).cpu().numpy(), each[0] - 1)
            chosen_KCB = permutation_values_at(within_KCB, each[0], key_KC1)
            chosen_KCB = chosen_KCB if on_cpu else torch.from_numpy(chosen_KCB).to(device)
        elif batch and shuffles:
            order_CEM = self._epoch_permutations(batch, torch.as_tensor(size_1C1[0]))
            order_CEM = order_CEM.numpy() if on_cpu else order_CEM
            client_1C1 = arange(len(start_C)).reshape(1, -1, 1)
            epoch_KC1 = (step_K11 // per_epoch_1C1).clip(
                max=order_CEM.shape[1] - 1
            )  # after a client's last step
            chosen_KCB = order_CEM[client_1C1, epoch_KC1, position_KCB.clip(max=order_CEM.shape[2] - 1)]
        if padded:
            valid_KCB = position_KCB < used_1C1
            valid_CKB = torch.as_tensor(valid_KCB).transpose(0, 1).contiguous()
            self.weight_CKB = (valid_CKB / valid_CKB.sum(-1, keepdim=True)).to(torch.float32)
            chosen_KCB = chosen_KCB * valid_KCB
        return torch.as_tensor(chosen_KCB + start_1C1).contiguous()

    def _build_shared_set_indices(self, sequences: ExampleSequences, padded: bool) -> Tensor:
        """As ``_build_batch_indices``, for clients that share the training set.

        Batches have the sizes that a fixed shard gives, unless they are ``filled``.
        """
        share = sequences.sharing.share
        batch = self._largest
        step_K1 = np.arange(1 if self.full else self.steps)[:, None]
        column_B = np.arange(self.width)
        if self.filled:
            before_K1 = step_K1 * batch
            size_K1 = np.full_like(step_K1, batch)
        else:
            used = int(self.in_epoch_C[0])
            epoch_K1, number_K1 = np.divmod(step_K1, -(-used // batch))
            before_K1 = epoch_K1 * share + number_K1 * batch
            size_K1 = np.minimum(batch, used - number_K1 * batch)
        valid_KB = column_B < size_K1
        device = self.examples.device
        if padded:
            weight_KB = torch.from_numpy(valid_KB / size_K1).to(device, torch.float32)
            self.weight_CKB = weight_KB.expand(len(self.size_C), -1, -1).contiguous()
        offset_KB = before_K1 + column_B * valid_KB
        return torch.from_numpy(sequences.at(offset_KB[:, None])).to(device)

    def _positions_across_epochs(self, local: Local, first_C: np.ndarray, order_C: Tensor) -> np.ndarray:
        """Return the positions of every step's examples in their client's data, [K, C, B]; 0 for padding.

        Only these entries of the permutations are computed, so neither time nor memory grows with a client's data.
        """
        size_C1 = self.size_C[:, None]
        batch_C1 = np.minimum(size_C1, local.examples_per_step or size_C1)
        column_B = np.arange(self.width)
        step_KC1 = np.arange(self.steps)[:, None, None] + first_C[:, None]
        epoch_KCB, position_KCB = np.divmod(step_KC1 * batch_C1 + column_B, size_C1)
        key_KCB = streams.key(order_C[:, None], "order", torch.from_numpy(epoch_KCB))
        return permutation_values_at(position_KCB, size_C1, key_KCB.numpy()) * (column_B < batch_C1)

    def _epoch_permutations(self, batch: int, size_C1: Tensor) -> Tensor:
        """Return the order of each client's examples in each epoch, [C, E, M], followed by positions beyond them."""
        device = size_C1.device
        longest = int(self.size_C.max())
        shortest = int(self.size_C.min())
        epochs = int(((self.steps_C - 1) // -(-self.in_epoch_C // batch)).max()) + 1
        key_CE = streams.key(self.key_C[:, None], "order", torch.arange(epochs))
        draw = streams.bits(key_CE.to(device), longest)  # a client's draws do not depend on the other clients
        if shortest != longest:
            beyond = torch.arange(longest, device=device) >= size_C1[:, None]
            draw.masked_fill_(beyond, torch.iinfo(torch.int64).max)
        return torch.argsort(draw, dim=-1, stable=True)

    def active(self, step: int) -> int:
        """Return how many clients still train at ``step``; they are the first in the order of clients."""
        if len(self.steps_C) and self.steps_C[-1] > step:
            return len(self.steps_C)
        return int(np.searchsorted(-self.steps_C, -step, side="left"))

    def segments(self, first: int = 0) -> Iterator[tuple[int, range]]:
        """Ranges of steps, from step ``first`` on, in which the same clients train: (number of clients, steps)."""
        while first < self.steps:
            clients = self.active(first)
            last = int(self.steps_C[clients - 1])
            yield clients, range(first, last)
            first = last

    def at(self, step: int, keep: bool = False) -> Batch:
        """The batch of the clients that train at ``step``. The next batch overwrites it unless ``keep`` is set."""
        rows = self.active(step)
        if self.full and self._fixed is not None:
            batch = self._fixed.rows(0, rows)
        else:
            batch = self._gather_batch(
                self.index_KCB[0 if self.full else step, :rows], rows, 0 if self.full else step, keep
            )
            self._fixed = batch if self.full and rows == len(self.steps_C) else None
        if self.keys or self.augment:
            key_C = self._random_keys_at_step(step, rows)
            batch.key_C = key_C if self.keys else None
            if self.augment:  # in a new batch, since the next step may use the same examples
                batch = replace(batch, x_CB=self.augment(batch.x_CB, derive_key(key_C, "augment")))
        return batch

    def _random_keys_at_step(self, step: int, rows: int) -> Tensor:
        """Return the random keys of the first ``rows`` clients in a step, on the device of their examples."""
        if self.examples.device.type != "cpu":
            return self.step_keys.keys_of_first_clients(step, rows)
        if self.draws or self.augment:
            return streams.key(self.key_C[:rows], "step", step)
        return self.key_C[:rows]  # nothing reads them

    @property
    def step_keys(self) -> StepKeys:
        """The random keys of all steps, for training on a GPU."""
        if self._step_keys is None or self._step_keys.key_C is not self.key_C:
            device = self.examples.device
            # A mask element takes 21 bytes while it is drawn.
            capacity = min(MASKS_AHEAD, (gpu_memory.usable_bytes(device) or 0) // 256)
            self._step_keys = StepKeys(self.key_C, self.steps_C.tolist(), device, capacity)
        return self._step_keys

    def _upcoming_example_indices(self, step: int) -> Iterator[Tensor]:
        """Positions of the examples of each batch from ``step`` on, then of those of the next blocks."""
        batches: Batches | None = self
        while batches is not None:
            for k in range(step, 1 if batches.full else batches.steps):
                yield batches.index_KCB[k, : batches.active(k)].reshape(-1)
            batches = batches.next()
            step = 0

    def _gather_batch(self, index_CB: Tensor, rows: int, step: int, keep: bool) -> Batch:
        """Gather the examples at ``index_CB`` into a ``Batch``, with the padding weights of this step."""
        flat = index_CB.reshape(-1)
        shape = index_CB.shape
        x, y = self.examples.take(flat, keep, lambda: self._upcoming_example_indices(step + 1))
        x = x.view(*shape, *x.shape[1:])
        y = y.view(*shape, *y.shape[1:])
        weight = None if self.weight_CKB is None else self.weight_CKB[:rows, step]
        count = lambda: self.examples_CK[:rows, step].tolist()
        return Batch(x, y, weight, at_once=self.at_once, count_examples=count)

    @property
    def examples_CK(self) -> np.ndarray:
        """The examples in each padded batch, without the padding. A GPU is asked once for all steps."""
        assert self.weight_CKB is not None
        if self._counted is None or self._counted[0] is not self.weight_CKB:
            self._counted = self.weight_CKB, (self.weight_CKB > 0).sum(-1).cpu().numpy()
        return self._counted[1]


def per_client_example_indices(
    shards: Shards, ids_C: np.ndarray, sequences: ExampleSequences | None = None
) -> Positions:
    """Return the training-set indices of each client's examples, and a mask that is False for padding, [C, B] each.

    Args:
        shards: the clients' examples.
        ids_C: the clients.
        sequences: what they read next, if they share the training set. Each then has its share of the current epoch.
    """
    assert (sequences is None) == (shards.sharing is None)
    if sequences is not None:
        index_CB = torch.from_numpy(sequences.current_epoch_indices())
        return index_CB, torch.ones_like(index_CB, dtype=torch.bool)
    start = torch.from_numpy(shards.start_N[ids_C])[:, None]
    size = torch.from_numpy(shards.sizes_N[ids_C])[:, None]
    offset = torch.arange(int(size.max()))
    valid_CB = offset < size
    return start + torch.where(valid_CB, offset, 0), valid_CB


def whole(
    examples: ShardedTrainingSet,
    ids_C: np.ndarray,
    shards: Shards | None = None,
    sequences: ExampleSequences | None = None,
) -> Batch:
    """All examples of each client as one batch, padded to the largest client.

    Args:
        examples: the training set, followed by held-out examples.
        ids_C: the clients.
        shards: the clients' examples; None for those that they train on.
        sequences: see ``per_client_example_indices``.
    """
    index_CB, valid_CB = per_client_example_indices(shards or examples.shards, ids_C, sequences)
    # A last client without examples would index one past the end of the training set.
    x, y = examples.at(index_CB.clamp_(max=len(examples.y) - 1))
    if bool(valid_CB.all()):
        return Batch(x, y)
    return Batch(x, y, (valid_CB / valid_CB.sum(-1, keepdim=True)).to(x.device, torch.float32))
