"""Collect the records of a network's stages, and assign each buffer its offset in memory."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import numpy as np

from raysim._clients.neural_network.tracing.layer_descriptions import NONE
from raysim._clients.numba_kernels.compile import LazyCompiledFunction
from raysim._clients.numba_kernels.tiled_matmul import LANES


def round_up_to_multiple(number: int, of: int) -> int:
    """Round up to a multiple."""
    return -(-number // of) * of


def channels_last(channels: int, pixels: int) -> np.ndarray:
    """Return where each number of an image in torch's order is if the channels of a pixel are adjacent."""
    return (np.arange(channels)[:, None] + channels * np.arange(pixels)).reshape(-1)


@dataclass(eq=False)
class Buffer:
    """Room for float32 numbers, which are zero at first. Kernels may read and write a vector beyond the last.

    Args:
        size: their number.
        each: whether each example has its own; otherwise examples use it in turn.
        place: where it begins, once all stages are known.
    """

    size: int
    each: bool = False
    place: int = 0


@dataclass(eq=False)
class ActivationLayout:
    """The numbers of an example between two stages.

    Args:
        order: where each is in memory, in torch's order.
        x: the numbers.
        dx: their gradients.
        trained: whether they depend on a parameter that is trained, and so need gradients.
    """

    order: np.ndarray
    x: Buffer
    dx: Buffer
    trained: bool = False


@dataclass
class _StageRecord:
    record: np.dtype
    fields: dict[str, Any]
    kernels: tuple[LazyCompiledFunction, LazyCompiledFunction | None]
    whole: bool


@dataclass
class ProgramBuilder:
    """The stages so far.

    Attributes:
        held: the first columns of parameters in the row that are not trained.
        passes: whether the network's inputs need gradients.
        last: the inputs of the next stage, which it may overwrite. Its backward kernel is the first to write their dx.
        dropouts: the purposes of each dropout's key.
    """

    inputs: int
    held: frozenset[int] = frozenset()
    passes: bool = False
    dropouts: list[tuple[tuple[int | str, ...], ...]] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._stages = list[_StageRecord]()
        self.last = self.values(np.arange(self.inputs))
        self._first = self.last
        self._first.x.each = True
        self._first.trained = self._first.dx.each = self.passes

    @property
    def size(self) -> int:
        """Numbers in the outputs of the last stage."""
        return len(self.last.order)

    def values(self, order: np.ndarray, size: int = 0) -> ActivationLayout:
        """Return memory for a stage's outputs in this order; ``size`` if they are spread over more numbers."""
        return ActivationLayout(order, Buffer(size or len(order)), Buffer(size or len(order)))

    def add(
        self,
        record: np.dtype,
        forward: LazyCompiledFunction,
        backward: LazyCompiledFunction,
        out: ActivationLayout | None = None,
        trains: bool = False,
        whole: bool = False,
        **fields: Any,
    ) -> None:
        """Add a stage.

        Args:
            record: the type of its record.
            forward: its kernel that computes y from x.
            backward: its kernel that computes dx from dy, and the gradient of its parameters.
            out: its outputs; None if they replace its inputs.
            trains: whether a further input needs gradients.
            whole: whether it takes a batch at once.
            **fields: of its record: numbers, ``Buffer`` for its place, and arrays for their address.
        """
        last = self.last
        out = out or last
        for name in ("weight", "bias"):
            column = fields.get(name, NONE)
            fields[f"trains_{name}"] = column >= 0 and column not in self.held
        needed = last.trained or trains or fields["trains_weight"] or fields["trains_bias"]
        if whole:
            last.x.each = last.dx.each = out.x.each = out.dx.each = True
        fields |= {"x": last.x, "y": out.x, "size": self.size, "passes": last.trained}
        fields |= {"dx": last.dx if last.trained else 0, "dy": out.dx if needed else 0}
        if out is last:
            fields["dx"] = fields["dy"]
        self._stages.append(_StageRecord(record, fields, (forward, backward if needed else None), whole))
        out.trained |= needed
        self.last = out

    def _give_examples_private_buffers(self) -> None:
        """Give each example its own copy of what is written before a stage that takes the batch, and read after it."""
        first_used: dict[Buffer, int] = {}
        batches = 0
        for stage in self._stages:
            batches += stage.whole
            for memory in stage.fields.values():
                if isinstance(memory, Buffer) and first_used.setdefault(memory, batches) != batches:
                    memory.each = True

    def finish(self) -> BuiltProgram:
        """Compile the kernels or load them, and place all memory. The loss replaces the outputs by their gradient."""
        self.last.x.each = True
        for stage in self._stages:
            stage.fields = {name: self.last.x if v is self.last.dx else v for name, v in stage.fields.items()}
        self._give_examples_private_buffers()
        used = (v for stage in self._stages for v in stage.fields.values() if isinstance(v, Buffer))
        memories, end, shared = dict.fromkeys([self._first.x, *used]), 0, 0
        for each in (False, True):
            shared = end
            for memory in memories:
                if memory.each == each:
                    memory.place, end = end, end + round_up_to_multiple(memory.size, LANES) + LANES
        # An odd number of the cache's lines, so that examples do not all map to the same sets
        row = LANES * ((end - shared) // LANES | 1)
        arrays: list[np.ndarray] = []

        def number(value: Any) -> Any:
            if isinstance(value, np.ndarray):
                arrays.append(np.ascontiguousarray(value))
                return arrays[-1].ctypes.data
            return value.place if isinstance(value, Buffer) else value

        table = []
        for stage in self._stages:
            record = np.array(
                [tuple(number(stage.fields[n]) for n in stage.record.names or ())], stage.record
            )
            table.append([number(record), *(k.address if k else 0 for k in stage.kernels), stage.whole])
        dx = self.last.x if self._first.dx is self.last.dx else self._first.dx
        table_S4 = np.array(table, np.int64).reshape(-1, 4)
        return BuiltProgram(table_S4, shared, row, self.last.x.place - shared, dx.place - shared, arrays)


@dataclass(frozen=True)
class BuiltProgram:
    """All stages of a network.

    Args:
        stages: their table, [S, 4]; see ``forward_backward.py``.
        shared: numbers that examples use in turn.
        row: numbers of each example, which begin with its inputs.
        out: where its outputs are among them.
        dx: where the gradients of its inputs are, if they have any.
        arrays: what the addresses in the table and the records point to.
    """

    stages: np.ndarray
    shared: int
    row: int
    out: int
    dx: int
    arrays: list[np.ndarray]
