"""The loaders that the user's functions get, for every kind of data."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.utils import data as torch_data

from raysim._clients.batches import ShardedTrainingSet
from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.evaluation_sets import CHUNK, TEST, extra_test_sets
from raysim._clients.datasets.examples_on_disk import load_training_set
from raysim._clients.datasets.shared_partition_sampler import ExampleSequences
from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._clients.neural_network.dropout_keys import StepKeys
from raysim._clients.user_training import generator_seeding
from raysim._clients.user_training.client_dataloader import (
    TRAIN,
    Dealing,
    StoredItems,
    collate,
    make_dataloader,
)
from raysim._clients.user_training.dataset_subsets import Examples
from raysim._clients.user_training.move_to_function_device import CPU
from raysim._core.common.placeholder_data import placeholder_reason
from raysim._core.interfaces import Dataset
from raysim._core.local_training_settings import Local
from raysim._core.plugin import ConfigError

STEPS_AHEAD = 256
"""Batches of a loader whose augmentations are drawn together; how many a function will take is not known."""


@dataclass(frozen=True)
class DropLastDataset:
    """A data set that came in a loader with ``drop_last``."""

    data: Any


class ClientLoaders:
    """Gives the user's own loader, or a ``DataLoader`` over the user's data set or over raysim's arrays.

    Args:
        dataset: the data, sorted by client.
        shards: each client's examples.
        local: has the size and order of batches, for data that are not in a loader yet.
        inputs: returns a batch's inputs by name, as ``NetworkFunction.inputs``.
    """

    def __init__(
        self,
        dataset: Dataset,
        shards: Shards,
        local: Local,
        inputs: Callable[[Tensor], dict[str, Tensor]],
    ) -> None:
        self._dataset = dataset
        self._shards = {TRAIN: shards, **shards.held}
        self._local = local
        self._inputs = inputs
        self._on_cpu: ShardedTrainingSet | None = None
        self._unread = bool(placeholder_reason(dataset))
        self._has_own_items = dataset.items is not None or dataset.test_items is not None

    def use(self, dataset: Dataset) -> None:
        """Switch to the data of another period (see ``Dataset.from_round``)."""
        self._dataset = dataset
        self._on_cpu = None

    @property
    def has_arrays(self) -> bool:
        """Whether some items may come from raysim's arrays."""
        return not self._unread

    @property
    def has_user_data_objects(self) -> bool:
        """Whether the data are the user's own objects, which raysim does not read."""
        return self._unread

    def has(self, part: str) -> bool:
        """Return whether the data have a set of this name."""
        if part == TEST:
            return not self._unread or self._dataset.test_items is not None
        return part in self._shards or part in extra_test_sets(self._dataset)

    def size(self, part: str, client: int) -> int:
        """Return the number of a client's examples in a set."""
        return int(self._shards[part].sizes_N[client])

    def batch(self, loader: Any, client: int) -> int:
        """Return the examples in a batch of a client's training loader; their mean if it states none."""
        size = self.size(TRAIN, client)
        stated = getattr(getattr(loader, "batch_sampler", loader), "batch_size", None)
        if isinstance(stated, int):
            return min(stated, size)
        return -(-size // (length_of(loader) or 1))

    @contextlib.contextmanager
    def open_loader(
        self,
        part: str,
        client: int | None,
        key: Tensor,
        device: torch.device = CPU,
        examples: ShardedTrainingSet | None = None,
        sequences: ExampleSequences | None = None,
    ) -> Iterator[Any]:
        """Yield the loader for one call of a function; None if there are no such examples.

        Args:
            part: ``TRAIN``, or a set of ``evaluation_sets.py``.
            client: whose examples; None for a test set, or for those of all clients.
            key: decides the order, and seeds the loader's own generators.
            device: where items of arrays go.
            examples: the training arrays on the worker's device, for ``TRAIN``.
            sequences: for ``TRAIN``, what the client reads in this round if it shares the training set.
        """
        if sequences is not None:
            loader = self._loader_over_shared_set(sequences, key, device, examples)
        else:
            loader = self._fixed_examples_loader(part, client, key, device, examples)
        with generator_seeding.seed_generators(
            generator_seeding.find_generators(loader) if self._has_own_items else {}, key
        ):
            yield loader

    def _fixed_examples_loader(
        self,
        part: str,
        client: int | None,
        key: Tensor,
        device: torch.device,
        examples: ShardedTrainingSet | None,
    ) -> Any:
        """Return a loader over examples that are the same in every round, or None."""
        loader = self._dataset_for_split(part, client, key, device, examples) if self.has(part) else None
        drops = isinstance(loader, DropLastDataset)
        if isinstance(loader, DropLastDataset):
            loader = loader.data
        if self._needs_batching(loader):
            trains = part == TRAIN
            whole = trains or isinstance(loader, torch_data.IterableDataset)
            batch_size = self._local.batch_size or (None if whole else CHUNK)
            drops = trains and (drops or self._drops_last(client))
            loader = make_dataloader(loader, batch_size, trains and bool(self._local.shuffle), key, drops)
        return loader

    def _drops_last(self, client: int | None) -> bool:
        """Return whether ``Local.drop_last`` holds for a client, which needs a whole batch."""
        return self._local.drop_last and self.size(TRAIN, client or 0) >= self._local.epoch_multiple

    def _loader_over_shared_set(
        self,
        sequences: ExampleSequences,
        key: Tensor,
        device: torch.device,
        examples: ShardedTrainingSet | None,
    ) -> torch_data.DataLoader:
        """Return a loader whose data set is the client's share, so that functions see what they do on a shard."""
        rows = sequences.first_worker_pass_indices(0)
        drops = False
        if self._dataset.items is None:
            data = self._stored_items(rows, key, device, examples)
        else:
            items, drops = self._shared_training_items
            data = Examples(items, rows)
        size = self._local.batch_size
        drops = drops or self._drops_last(0)
        length = len(rows)
        if size and size < length and self._local.fills_batches(is_shared=True):
            length += -(length % size) if drops else -length % size
        sampler = Dealing(sequences, data.deal, size is None, length)
        return torch_data.DataLoader(
            data,
            size or len(rows),
            sampler=sampler,
            collate_fn=collate,
            drop_last=drops,
        )

    @functools.cached_property
    def _shared_training_items(self) -> tuple[Any, bool]:
        """The user's own items of the whole training set, and whether they came in a loader with ``drop_last``."""
        assert self._dataset.items is not None
        items = self._dataset.items(0, int(self._shards[TRAIN].start_N[-1]))
        data = items.data if isinstance(items, DropLastDataset) else items
        is_stream = getattr(type(data), "__getitem__", None) is torch_data.Dataset.__getitem__
        if is_stream or not self._needs_batching(data):
            raise ConfigError(
                f"The partition Shared deals single examples, which it cannot take from a {type(data).__name__}. Give "
                "a Dataset with an index as the data, or use the partition IID."
            )
        return data, data is not items

    def _needs_batching(self, data: Any) -> bool:
        """Return whether these are single examples. A list may hold batches, so ``Local.batch_size`` decides."""
        if data is None:
            return False
        if not self._unread or isinstance(data, torch_data.Dataset):
            return True
        indexed = hasattr(data, "__getitem__") and not isinstance(data, (tuple, Mapping))
        return indexed and self._local.batch_size is not None

    def _dataset_for_split(
        self,
        part: str,
        client: int | None,
        key: Tensor,
        device: torch.device,
        examples: ShardedTrainingSet | None,
    ) -> Any:
        dataset = self._dataset
        if part == TEST:
            if dataset.test_items is not None:
                return dataset.test_items()
            return self._rows(dataset.x_test, dataset.y_test, range(len(dataset.y_test)), device)
        if part not in self._shards:
            named = extra_test_sets(dataset)[part]
            return self._rows(named.x, named.y, range(len(named.y)), device)
        start_N = self._shards[part].start_N
        if client is None or self._shards[TRAIN].is_shared:  # workers share what is held out too
            rows = range(int(start_N[0]), int(start_N[-1]))
        else:
            rows = range(*start_N[client : client + 2].tolist())
        if not rows:
            return None
        if dataset.items is not None and (part == TRAIN or dataset.augment is None):
            return dataset.items(rows.start, rows.stop)
        if part != TRAIN:
            return self._rows(dataset.x_train, dataset.y_train, rows, device)
        return self._stored_items(rows, key, device, examples)

    def _stored_items(
        self, rows: Sequence[int], key: Tensor, device: torch.device, examples: ShardedTrainingSet | None
    ) -> StoredItems:
        """Return rows of the training arrays as items on a device."""
        assert examples is not None
        if device.type == examples.device.type:
            return self._training_rows(examples, rows, key)
        self._on_cpu = self._on_cpu or load_training_set(self._dataset, self._shards[TRAIN])
        return self._training_rows(self._on_cpu, rows, key.cpu())

    def _rows(self, x: Any, y: Any, rows: range, device: torch.device) -> StoredItems:
        def take(at: list[int], _: int) -> tuple[Tensor, Tensor]:
            return as_tensor(x[at], device), as_tensor(y[at], device)

        return StoredItems(take, rows, self._inputs)

    def _training_rows(self, examples: ShardedTrainingSet, rows: Sequence[int], key: Tensor) -> StoredItems:
        keys = StepKeys(key[None].cpu(), [STEPS_AHEAD], examples.device, 0) if examples.augment else None

        def take(at: list[int], step: int) -> tuple[Tensor, Tensor]:
            index_B = torch.tensor(at, device=examples.device if examples.in_memory else "cpu")
            x_B, y_B = examples.take(index_B, keep=True)
            if examples.augment and keys:
                x_B = examples.augment(x_B[None], keys.derive_keys(step, range(1), (("augment",),)))[0]
            return x_B, y_B

        return StoredItems(take, rows, self._inputs)


def length_of(value: Any) -> int | None:
    """Return ``len``, or None if there is none. A ``DataLoader`` over a stream has the method, but raises."""
    try:
        return len(value)
    except (TypeError, NotImplementedError):
        return None
