"""A ``DataLoader`` over one client's examples, which counts what is drawn from it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.utils.data import DataLoader, Dataset, Sampler, default_collate

from raysim.core import streams
from raysim.engine.batches import Examples


class ClientData(Dataset):
    """A client's training examples. They are counted here, so that loaders which the user builds count too.

    Args:
        size: number of examples.
    """

    def __init__(self, size: int) -> None:
        self._size = size
        self._batches = self._in_batches = self._singles = 0

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, index: Any) -> Any:
        item = self._item(index)
        self._singles += 1
        return item

    def __getitems__(self, indices: list[int]) -> Sequence[Any]:
        items = self._items(indices)
        self._batches, self._in_batches = self._batches + 1, self._in_batches + len(indices)
        return items

    def _item(self, index: Any) -> Any:
        raise NotImplementedError

    def _items(self, indices: list[int]) -> Sequence[Any]:
        raise NotImplementedError

    def drawn(self, batch_size: int) -> tuple[int, int]:
        """Return the batches and the examples that were drawn. Single items count as whole batches of this size."""
        more = self._singles // batch_size  # a look at the first item is no step
        return self._batches + more, self._in_batches + more * batch_size


class OwnItems(ClientData):
    """The user's own data set of a client, whose attributes stay reachable.

    Args:
        items: a map-style data set.
    """

    def __init__(self, items: Any) -> None:
        super().__init__(len(items))
        self._own = items

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._own, name)

    def _item(self, index: Any) -> Any:
        return self._own[index]

    def _items(self, indices: list[int]) -> Sequence[Any]:
        together = getattr(self._own, "__getitems__", None)
        return together(indices) if together and indices else [self._own[i] for i in indices]


class StoredItems(ClientData):
    """A client's part of the training arrays, as items (x, y) on the device. x is a dictionary for several inputs.

    Args:
        examples: the training set.
        client: the client's number.
        inputs: returns a batch's inputs by name, as ``NetworkFunction.inputs``.
        key: the client's key in this round, for augmentation.
    """

    def __init__(
        self, examples: Examples, client: int, inputs: Callable[[Tensor], dict[str, Tensor]], key: Tensor
    ) -> None:
        super().__init__(int(examples.shards.sizes_N[client]))
        self._examples, self._inputs, self._key = examples, inputs, key
        self._first = int(examples.shards.start_N[client])

    def _item(self, index: Any) -> Any:
        if isinstance(index, slice) or getattr(index, "ndim", 0) or isinstance(index, list):
            batch = self._items(torch.arange(self._size)[index].tolist())  # as a TensorDataset does
            return batch.x, batch.y
        return self._items([int(index)])[0]

    def _items(self, indices: list[int]) -> Gathered:
        examples, size = self._examples, self._size
        if indices and not -size <= min(indices) <= max(indices) < size:
            raise IndexError(f"This client has {size} examples, but {max(indices, key=abs)} was asked for.")
        index_B = torch.tensor([self._first + i % size for i in indices or [0]])
        x_B, y_B = examples.take(index_B.to(examples.device) if examples.in_memory else index_B, keep=True)
        if examples.augment:
            key = streams.key(self._key, "step", self._batches + self._singles)
            x_B = examples.augment(x_B[None], streams.key(key[None], "augment"))[0]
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
    """The order of a client's examples, new in each pass: that of the epochs in all other forms.

    Args:
        size: number of examples.
        key: the client's key in this round.
    """

    def __init__(self, size: int, key: Tensor) -> None:
        self.size, self.key, self.passes = size, key, 0

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[int]:
        draw_M = streams.bits(streams.key(self.key, "order", self.passes), self.size)
        self.passes += 1
        yield from torch.argsort(draw_M, stable=True).tolist()


def loader_of(data: ClientData, batch_size: int | None, shuffle: bool, key: Tensor) -> DataLoader:
    """Return a loader with batches as ``Local`` describes them."""
    sampler = Shuffled(len(data), key.cpu()) if shuffle and batch_size else None
    return DataLoader(data, batch_size or len(data), sampler=sampler, collate_fn=collate)
