"""Gather a round's distinct examples, and precompute what ``factored_first_layer.py`` needs of them."""

from __future__ import annotations

import math
import threading
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

import numpy as np
import torch

from raysim._clients.hardware import threads
from raysim._clients.numba_kernels.factored_first_layer_loops import list_examples
from raysim._clients.numba_kernels.sparse_inputs import GROUP, SparseInputs, fill_sparse_inputs

DENSE, LISTED, LISTING = 1.7, 4.3, 37
"""Time of both large products, in multiplications for each weight and each input, or each listed one; to list one."""

Examples = tuple[np.ndarray, np.ndarray, np.ndarray]
"""Inputs [N, I], and either labels [N] or targets [N, O]; the other is empty."""
Ranges = Iterable[tuple[tuple[int, int], Examples, np.ndarray]]
"""Ranges of clients, arrays that hold their examples, and each step's positions in these, [K, C, B]."""


@dataclass(frozen=True, eq=False)
class ClientBatches:
    """The batches of some clients.

    Args:
        index_KCB: each step's examples in the training set; full batches are listed once for all steps.
        size_CK: their number, without the padding.
        steps_C: each client's steps.
        examples_C: the number of examples from which each client's batches come.
        trials: models that train on these batches.
    """

    index_KCB: np.ndarray
    size_CK: np.ndarray
    steps_C: np.ndarray
    examples_C: np.ndarray
    trials: int

    @cached_property
    def examples_drawn_C(self) -> np.ndarray:
        """Examples in all batches of each client."""
        K = self.size_CK.shape[1]
        listed_C = (self.size_CK * (np.arange(K) < self.steps_C[:, None])).sum(1)
        return listed_C + self.size_CK[:, -1] * np.maximum(self.steps_C - K, 0)

    @property
    def max_distinct_examples_C(self) -> np.ndarray:
        """The most different examples that each client can see."""
        return np.minimum(self.examples_drawn_C, self.examples_C)

    def equals(self, other: ClientBatches) -> bool:
        """Return whether both have the same batches."""
        names = ("steps_C", "size_CK", "index_KCB")
        is_same = all(np.array_equal(getattr(self, name), getattr(other, name)) for name in names)
        return is_same and self.trials == other.trials


class DistinctExamples(NamedTuple):
    """The examples of some clients by slot; see ``factored_first_layer_loops.py``.

    Args:
        x_MI: inputs, client after client.
        label_M: labels, or empty.
        y_MO: targets, or without columns.
        first_C: where each client's slots begin, [C + 1].
        most: slots of the largest client.
        slot_KCB: each step's examples among the client's slots.
        known_CK: slots that a client has seen before each step, and after the last.
        gram: each client's products x · x_j as a square matrix, as far as its steps read them.
        gram_C: where these begin, [C + 1].
    """

    x_MI: np.ndarray
    label_M: np.ndarray
    y_MO: np.ndarray
    first_C: np.ndarray
    most: int
    slot_KCB: np.ndarray
    known_CK: np.ndarray
    gram: np.ndarray
    gram_C: np.ndarray


class BlockExampleBuffers:
    """The examples of one block after the other, in the same memory.

    Args:
        padded: the first layer's outputs, rounded up to whole vectors.

    Attributes:
        steps: the block's batches.
        seen: its examples.
        usual: the median of the first example's inputs.
        listed: the inputs that differ from it; empty unless they are few.
    """

    steps: ClientBatches
    seen: DistinctExamples
    usual: np.float32
    listed: SparseInputs

    def __init__(self, padded: int) -> None:
        self._padded = padded
        self._source: object = None
        self._memory: dict[tuple[str, int], torch.Tensor] = {}

    def holds(self, source: object, steps: ClientBatches) -> bool:
        """Return whether another trial has just read these examples."""
        return steps.trials > 1 and self._source is source and self.steps.equals(steps)

    def read(self, source: object, steps: ClientBatches, ranges: Ranges) -> None:
        """Take the examples of some steps from a training set."""
        self._source = None
        others_C = np.zeros(len(steps.steps_C), np.int64)
        for clients, examples, place_KCB in ranges:
            if clients[0] == 0:
                self.seen = self._allocate(steps, examples)
                first_I = examples[0][place_KCB[0, 0, 0]]
                self.usual = np.float32(np.sort(first_I).item(len(first_I) // 2))
            batches = steps.index_KCB, place_KCB, steps.size_CK, steps.steps_C
            threads.split_among_threads(
                clients, list_examples, tuple(examples), batches, self.seen, self.usual, others_C
            )
        self.listed = self._build_sparse_inputs(others_C, steps.trials)
        self.steps = steps
        self._source = source

    def reuse(self, name: str, shape: tuple[int, ...], dtype: torch.dtype = torch.float32) -> np.ndarray:
        """Return an aligned array in this thread's memory of a name. New memory would cost a fault for each page."""
        size = int(math.prod(shape))
        key = name, threading.get_ident()
        if key not in self._memory or len(self._memory[key]) < size:
            self._memory[key] = torch.empty(size * 5 // 4, dtype=dtype)
        return self._memory[key].numpy()[:size].reshape(shape)

    def _allocate(self, steps: ClientBatches, like: Examples) -> DistinctExamples:
        slots_C = steps.max_distinct_examples_C
        first_C = np.append(0, slots_C.cumsum())
        gram_C = np.append(0, (slots_C**2).cumsum())
        M = int(first_C[-1])
        return DistinctExamples(
            x_MI=self.reuse("inputs", (M, like[0].shape[1])),
            label_M=np.empty(M if len(like[1]) else 0, np.int64),
            y_MO=np.empty((M, like[2].shape[1]), np.float32),
            first_C=first_C,
            most=int(slots_C.max()),
            slot_KCB=np.empty_like(steps.index_KCB),
            known_CK=np.zeros((len(slots_C), steps.steps_C.max() + 1), np.int64),
            gram=self.reuse("products", (gram_C[-1],)),
            gram_C=gram_C,
        )

    def _build_sparse_inputs(self, others_C: np.ndarray, trials: int) -> SparseInputs:
        seen = self.seen
        share = others_C.sum() / seen.x_MI.size
        is_sparse = LISTED * share + LISTING / (trials * self._padded) < DENSE
        room_C = others_C if is_sparse else others_C[:0]
        M, I = seen.x_MI.shape
        groups = math.ceil(I / GROUP) if is_sparse else 0
        listed = SparseInputs(
            row_L=self.reuse("rows", (room_C.sum(),), torch.int32),
            value_L=self.reuse("values", (room_C.sum(),)),
            begin_GM=self.reuse("begins", (groups, M), torch.int64),
            end_GM=self.reuse("ends", (groups, M), torch.int64),
        )
        if is_sparse:
            begin_C = room_C.cumsum() - room_C
            threads.split_among_threads(
                (0, len(room_C)),
                fill_sparse_inputs,
                seen.x_MI,
                self.usual,
                seen.first_C,
                begin_C,
                self._padded,
                listed,
            )
        return listed
