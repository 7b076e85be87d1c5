"""A ``DataLoader`` over one client's examples, for data that come without a loader."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence, Sized
from typing import Any

import torch
from torch import Tensor
from torch.utils.data import DataLoader, Dataset, IterableDataset, Sampler, default_collate

from raysim._clients.datasets.shared_partition_sampler import ExampleSequences
from raysim._clients.user_training.dataset_subsets import DealtIndex, subset_of
from raysim._core import streams

TRAIN = "train"
"""The name of the training set, beside those in ``evaluation_sets.py``."""


class StoredItems(Dataset):
    """Rows of raysim's arrays as items (x, y) on the device. x is a dictionary for several inputs.

    They are counted here, so that loaders which the user builds count too.

    Args:
        take: returns inputs and targets, given their rows and the number of earlier calls.
        rows: of the examples.
        inputs: returns a batch's inputs by name, as ``NetworkFunction.inputs``.
    """

    def __init__(
        self,
        take: Callable[[list[int], int], tuple[Tensor, Tensor]],
        rows: Sequence[int],
        inputs: Callable[[Tensor], dict[str, Tensor]],
    ) -> None:
        self._take = take
        self._rows = rows
        self._inputs = inputs
        self._size = len(rows)
        self._batches = self._in_batches = self._singles = 0

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, index: Any) -> Any:
        item = self._item(index)
        self._singles += 1
        return item

    def __getitems__(self, indices: list[int]) -> Sequence[Any]:
        items = self._gather_items(indices)
        self._batches, self._in_batches = self._batches + 1, self._in_batches + len(indices)
        return items

    def deal(self, rows: Sequence[int]) -> None:
        """Serve as many other rows from now on."""
        self._rows = rows

    def batches_and_examples_drawn(self, batch_size: int) -> tuple[int, int]:
        """Return how many batches and examples were drawn. Single items count in whole batches of this size."""
        more = self._singles // batch_size  # a look at the first item is no step
        return self._batches + more, self._in_batches + more * batch_size

    def _item(self, index: Any) -> Any:
        if isinstance(index, slice) or getattr(index, "ndim", 0) or isinstance(index, list):
            batch = self._gather_items(torch.arange(self._size)[index].tolist())  # as a TensorDataset does
            return batch.x, batch.y
        return self._gather_items([index if isinstance(index, int) else int(index)])[0]

    def _gather_items(self, indices: list[int]) -> Gathered:
        size = self._size
        if indices and not -size <= min(indices) <= max(indices) < size:
            raise IndexError(f"This client has {size} examples, but {max(indices, key=abs)} was asked for.")
        x_B, y_B = self._take(
            [DealtIndex.row_in(self._rows, i) for i in indices or [0]], self._batches + self._singles
        )
        named = self._inputs(x_B)
        return Gathered(named[""] if list(named) == [""] else named, y_B, len(indices))


class Gathered(Sequence):
    """Items that were gathered as a batch: ``collate`` takes them as they are, and other functions one by one.

    Args:
        x: their inputs, [B, ...], or several by name.
        y: their targets.
        size: their number; a Poisson sampler may ask for none.
    """

    def __init__(self, x: Tensor | dict[str, Tensor], y: Tensor, size: int) -> None:
        self.x, self.y, self._size = x, y, size

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return [self[i] for i in range(self._size)[index]]
        i = range(self._size)[index]
        x = self.x[i] if isinstance(self.x, Tensor) else {name: x_B[i] for name, x_B in self.x.items()}
        return x, self.y[i]


def collate(items: Any) -> Any:
    """Return what ``default_collate`` does, without stacking items again that were gathered as a batch."""
    if isinstance(items, Gathered) and items:
        return [items.x, items.y]
    return default_collate(list(items))


class Shuffled(Sampler):
    """The order of a client's examples, new in each pass: that of the epochs in all other backends.

    Args:
        size: number of examples.
        key: the client's key in this round.
    """

    def __init__(self, size: int, key: Tensor) -> None:
        self.size, self.key, self.passes = size, key, 0

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[int]:
        order = streams.order(streams.key(self.key, "order", self.passes), self.size)
        self.passes += 1
        yield from order


class Dealing(Sampler):
    """Gives a client that shares the training set its next share in each pass, as in all other backends.

    Args:
        sequences: what this one client reads in the round.
        deal: fills the loader's data set with the examples at some positions of the training set.
        repeats: all passes use the first share, as steps without a batch size do.
        length: examples in a pass. It differs from a share if the last batch is filled or left for the next pass.
    """

    def __init__(
        self, sequences: ExampleSequences, deal: Callable[[list[int]], None], repeats: bool, length: int
    ) -> None:
        self._sequences = sequences
        self._deal = deal
        self._repeats = repeats
        self._length = length
        self._passes = 0

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[int]:
        share = self._sequences.sharing.share
        first = 0 if self._repeats else self._passes * self._length
        rows = self._sequences.first_worker_indices(first, max(share, self._length))
        if first:
            self._deal(rows[:share])
        self._passes += 1
        yield from (DealtIndex(i % share, rows[i]) for i in range(self._length))


def make_dataloader(
    data: Any, batch_size: int | None, shuffle: bool, key: Tensor, drop_last: bool
) -> DataLoader:
    """Return a loader with batches as ``Local`` describes them. Without a size, a stream makes its own batches."""
    if isinstance(data, IterableDataset):
        if type(data).__getitem__ is Dataset.__getitem__ or not isinstance(data, Sized):
            return DataLoader(data, batch_size)
        data = subset_of(
            data, list(range(len(data)))
        )  # it has an index, but DataLoader would refuse a sampler
    sampler = Shuffled(len(data), key.cpu()) if shuffle and batch_size else None
    return DataLoader(data, batch_size or len(data), sampler=sampler, collate_fn=collate, drop_last=drop_last)
