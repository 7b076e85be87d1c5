"""Turn the items of a function's data sets into arrays whose rows are read when they are needed."""

from __future__ import annotations

import dataclasses
import functools
from typing import Any

import numpy as np

from raysim._clients.datasets.file_array import LazyArray
from raysim._core import streams
from raysim._core.interfaces import DataError, Dataset
from raysim._core.losses import HIDDEN, MarkedCrossEntropy
from raysim.data.common.examples_to_dataset import RawExamples
from raysim.data.common.normalise_spelling import unify_spelling
from raysim.data.pixels.standardise_images import channels_first, standardise_bytes
from raysim.data.pytorch.items_to_arrays import ItemReader

TESTS = 10_000  # examples that suffice for the server's test set
SAMPLE_CLIENTS, SAMPLE_ITEMS = 16, 32  # read at the start, to learn shapes, classes and the scale of bytes


def shuffle_clients_for_test(clients: int) -> np.ndarray:
    """Return the clients in the order in which they contribute to the test set."""
    return streams.permutation(streams.key(0, "tested clients"), clients).numpy()


def draw_test_clients(sizes_N: np.ndarray, share: float) -> np.ndarray:
    """Return a mask of random clients, enough that this share of their examples makes a test set of ``TESTS``."""
    order_N = shuffle_clients_for_test(len(sizes_N))
    given_N = np.where(sizes_N > 1, np.maximum(1, np.rint(share * sizes_N)), 0)[order_N]
    tested_N = np.zeros(len(sizes_N), bool)
    tested_N[order_N[: np.searchsorted(np.cumsum(given_N), TESTS) + 1]] = True
    return tested_N


def sample_example_positions(client_n: np.ndarray) -> np.ndarray:
    """Return the positions of a few examples of a few clients, given the sorted client of each."""
    spaced = lambda a, b, most: np.unique(np.linspace(a, b - 1, most).astype(np.int64))
    clients = spaced(0, int(client_n[-1]) + 1, SAMPLE_CLIENTS)
    ranges = zip(np.searchsorted(client_n, clients), np.searchsorted(client_n, clients + 1), strict=True)
    return np.concatenate([spaced(a, b, SAMPLE_ITEMS) for a, b in ranges])


def count_classes(few: RawExamples, test: RawExamples) -> int | None:
    """Return the number of classes in both sets, since a few examples need not have all; None without classes."""
    if few.y.ndim != 1 or test.y.ndim != 1:
        return None
    if few.y.dtype.kind in "iub" and test.y.dtype.kind in "iub":
        return max(int(few.y.max()), int(test.y.max()), 0) + 1
    return (
        len(set(unify_spelling(np.array([*map(str, few.y), *map(str, test.y)]))))
        if few.y.dtype == object
        else None
    )


def with_lazy_training_rows(made: Dataset, reader: ItemReader, at_n: np.ndarray) -> Dataset:
    """Return a data set that was made from a few training examples with all of them, unread.

    Args:
        made: shows how items are converted.
        reader: of the training sets.
        at_n: positions of the training examples in these.
    """
    rows = _LazyRowReader(reader, made)
    highest = None if made.y_train.dtype.kind == "f" else made.outputs - 1
    x, y = (
        LazyArray(functools.partial(rows.read, i), few[:0].copy(), at_n, most)
        for i, (few, most) in enumerate(((made.x_train, None), (made.y_train, highest)))
    )
    return dataclasses.replace(made, x_train=x, y_train=y)


class _LazyRowReader:
    """Converts and checks items as those that a data set was made from."""

    def __init__(self, reader: ItemReader, made: Dataset) -> None:
        self._reader, self._classes, self._bytes = reader, made.outputs, made.notes.get("bytes")
        self._kinds = [(a.shape[1:], a.dtype) for a in (made.x_train, made.y_train)]
        self._words = {word: i for i, word in enumerate(made.notes.get("labels", ()))}
        self._hidden = isinstance(made.loss, MarkedCrossEntropy)
        self._last: tuple[np.ndarray, list[np.ndarray]] | None = None

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"_last": None}

    def read(self, which: int, at_n: np.ndarray) -> np.ndarray:
        """Return inputs (0) or targets (1). Both are mostly asked for in turn, and are read once."""
        last = self._last
        if last is None or not np.array_equal(last[0], at_n):
            last = self._last = at_n.copy(), self._read_and_convert(at_n)
        return last[1][which]

    def _read_and_convert(self, at_n: np.ndarray) -> list[np.ndarray]:
        x, y, _ = self._reader.read(at_n)
        if self._bytes:
            x = standardise_bytes(channels_first(x[:, None] if x.ndim == 1 else x), **self._bytes)
        labels = y
        if self._words:
            words = unify_spelling(np.array([*self._words, *map(str, y)]))[len(self._words) :]
            y = np.array([self._words.get(word, -1) for word in words.tolist()], np.int64)
        with np.errstate(over="ignore"):
            both = zip((x, y), self._kinds, strict=True)
            x, y = (a.astype(dtype, copy=False).reshape(len(a), *shape) for a, (shape, dtype) in both)
        place = lambda bad: self._reader.sets.place(int(at_n[np.argwhere(bad)[0, 0]]))
        for array in (x, y):
            if array.dtype.kind == "f" and not np.isfinite(array).all():
                raise DataError(
                    f"TorchDataset: {place(~np.isfinite(array))} has values that are NaN or infinite. Replace them."
                )
        if y.dtype.kind != "f":
            unknown = ((y < 0) | (y >= self._classes)) & ~((y == HIDDEN) & self._hidden)
            if unknown.any():
                cure = "Number the labels from 0, and set TorchDataset.classes."
                raise DataError(
                    f"TorchDataset: {place(unknown)} has the label {labels[unknown][0]}, which is not among the "
                    f"{self._classes} classes that were known at the start. {cure}"
                )
        return [x, y]
