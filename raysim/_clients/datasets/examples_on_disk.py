"""Training examples that are streamed from a file, or from CPU memory if they are too large for the GPU.

The next batches are read while clients train on the current ones.

Results do not depend on the reader's speed: if a batch was not read ahead, it is read when it is needed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import ClassVar, NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.batches import Batches, ShardedTrainingSet
from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.file_array import AnyArray, CorpusArray, FileArray, LazyArray
from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._core.interfaces import Dataset

AHEAD = 4 << 20  # bytes of inputs that are read ahead; at least one batch


class StreamedExamples(ShardedTrainingSet):
    """The training set with its inputs in a file or in memory, and its batches on a device.

    Targets are in memory, unless they are read with the inputs from the user's data sets. Then ``y`` has no values.

    Args:
        x: inputs of all clients, client after client.
        dataset: the data set.
        shards: each client's examples.
        device: the device of the batches.
    """

    in_memory: ClassVar[bool] = False

    def __init__(self, x: AnyArray, dataset: Dataset, shards: Shards, device: torch.device) -> None:
        self.targets: AnyArray = dataset.y_train
        if isinstance(self.targets, LazyArray):
            y = torch.empty(self.targets.shape, dtype=as_tensor(self.targets.like).dtype, device="meta")
        else:
            y = as_tensor(self.targets)
        super().__init__(torch.empty(0), y, shards, dataset.augment)
        self.source, self._device = x, device
        self.vast = isinstance(x, CorpusArray)
        self.row_bytes = max(1, x.size // len(x) * x.dtype.itemsize)
        self._dtype = torch.from_numpy(np.empty(0, x.dtype)).dtype
        self._reader = ThreadPoolExecutor(1, thread_name_prefix="examples")
        self._wanted: Iterator[Tensor] = iter(())
        self._ahead: deque[tuple[Tensor, Future[tuple[Tensor, Tensor]]]] = deque()

    @property
    def device(self) -> torch.device:
        """The device of the batches."""
        return self._device

    def at(self, index: Tensor) -> tuple[Tensor, Tensor]:
        """Inputs and labels at ``index``, which may have several axes."""
        index = index.cpu()
        x, y = self._read(index.reshape(-1))
        return x.view(*index.shape, *x.shape[1:]), y.view(*index.shape, *y.shape[1:])

    def take(
        self, index: Tensor, keep: bool = False, then: Callable[[], Iterator[Tensor]] | None = None
    ) -> tuple[Tensor, Tensor]:
        """As ``Examples.take``, always in new memory."""
        if type(self.source) is LazyArray:  # the user's code needs the global generators, so no other thread
            return self._read(index)
        if self._ahead and torch.equal(self._ahead[0][0], index):
            _, reading = self._ahead.popleft()
            self._read_ahead()
            examples = reading.result()
        else:
            for _, reading in self._ahead:
                reading.cancel()
            self._ahead.clear()
            examples, self._wanted = self._read(index), then() if then else iter(())
            self._read_ahead()
        return examples

    def _read_ahead(self) -> None:
        """Start reading the next batches, up to ``AHEAD`` bytes."""
        rows = sum(len(index) for index, _ in self._ahead)
        while not self._ahead or rows * self.row_bytes < AHEAD:
            index = next(self._wanted, None)
            if index is None:
                return
            self._ahead.append((index, self._reader.submit(self._read, index)))
            rows += len(index)

    def _read(self, index: Tensor) -> tuple[Tensor, Tensor]:
        """Inputs and targets on the device.

        Transfers to a GPU use pinned memory, which torch does not reuse until they are complete.
        """
        pinned = self._device.type == "cuda"
        x, y = (
            torch.empty(len(index), *shape[1:], dtype=dtype, pin_memory=pinned)  # new tensors are aligned
            for shape, dtype in ((self.source.shape, self._dtype), (self.y.shape, self.y.dtype))
        )
        if isinstance(self.source, FileArray):
            self.source.rows(index.numpy(), x.numpy())
        else:
            torch.index_select(as_tensor(self.source), 0, index, out=x)
        if isinstance(self.targets, LazyArray):
            self.targets.rows(index.numpy(), y.numpy())
        else:
            torch.index_select(self.y, 0, index, out=y)
        return x.to(self._device, non_blocking=pinned), y.to(self._device, non_blocking=pinned)


def load_training_set(
    dataset: Dataset, shards: Shards, device: torch.device | str = "cpu", streamed: bool = False
) -> ShardedTrainingSet:
    """The training set on a device.

    Args:
        dataset: the data.
        shards: each client's examples.
        device: where clients train.
        streamed: leave the data where they are, and send batches. Data in a file are always streamed.
    """
    if streamed or isinstance(dataset.x_train, FileArray):
        return StreamedExamples(dataset.x_train, dataset, shards, torch.device(device))
    return ShardedTrainingSet(
        as_tensor(dataset.x_train, device), as_tensor(dataset.y_train, device), shards, dataset.augment
    )


class LoadedExamples(NamedTuple):
    """The examples of some clients of a block, in memory.

    Args:
        clients: the clients begin..end-1.
        x: their examples' inputs, [n, ...].
        y: their labels or targets.
        index_KCB: the examples of each step as positions in ``x``; valid only for these clients.
    """

    clients: tuple[int, int]
    x: Tensor
    y: Tensor
    index_KCB: np.ndarray


def iter_loaded_examples(batches: Batches) -> Iterator[LoadedExamples]:
    """The examples of a block's clients in a round, some clients at a time, for loops that train client by client."""
    examples, index_KCB = batches.examples, np.zeros(batches.index_KCB.shape, np.int64)
    for number, (a, b, example_n, place_KCB) in enumerate(_split_into_client_ranges(batches)):
        index_KCB[:, a:b] = place_KCB
        x, y = examples.take(
            torch.from_numpy(example_n), then=lambda n=number: _upcoming_example_indices(batches, n + 1)
        )
        yield LoadedExamples((a, b), x, y, index_KCB)


def _upcoming_example_indices(batches: Batches | None, first: int) -> Iterator[Tensor]:
    """Yield the example positions of each range of clients from ``first`` on, then those of the next blocks."""
    while batches is not None:
        for number, (_, _, example_n, _) in enumerate(_split_into_client_ranges(batches)):
            if number >= first:
                yield torch.from_numpy(example_n)
        batches, first = batches.next(), 0


def _split_into_client_ranges(batches: Batches) -> Iterator[tuple[int, int, np.ndarray, np.ndarray]]:
    """Ranges of clients (a, b), the examples that they see, and each step's positions among these, [K, b - a, B]."""
    assert isinstance(batches.examples, StreamedExamples)
    index_KCB, steps_C, size_C = batches.index_KCB.numpy(), batches.steps_C, batches.sampling_pool_size_C
    most = AHEAD // batches.examples.row_bytes
    end_C = np.cumsum(np.minimum(steps_C * batches.width, size_C))
    a = 0
    while a < len(steps_C):
        before = end_C[a - 1] if a else 0
        b = max(a + 1, int(np.searchsorted(end_C, before + most, side="right")))
        place_KCB = np.zeros((len(index_KCB), b - a, index_KCB.shape[2]), np.int64)
        examples, first = [], 0
        for c in range(a, b):
            seen_KB = index_KCB[: steps_C[c], c]
            if seen_KB.size < size_C[c] or (batches.full and batches.sequences):
                own, place_KB = seen_KB.reshape(-1), np.arange(seen_KB.size).reshape(seen_KB.shape)
            else:  # all of the client's examples, some of them several times
                own, place_KB = np.arange(seen_KB.min(), seen_KB.max() + 1), seen_KB - seen_KB.min()
            place_KCB[: len(seen_KB), c - a] = first + place_KB
            examples.append(own)
            first += len(own)
        yield a, b, np.concatenate(examples), place_KCB
        a = b
