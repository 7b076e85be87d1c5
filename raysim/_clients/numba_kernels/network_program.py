"""Turn a network's traced stages into the records and buffers that the Numba kernels run on."""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim._clients.neural_network.tracing import layer_descriptions
from raysim._clients.neural_network.tracing.layer_descriptions import (
    Activation,
    Convolution,
    Dropout,
    Graph,
    LinearStage,
    Pooling,
    Stage,
)
from raysim._clients.numba_kernels.forward_backward import PASS
from raysim._clients.numba_kernels.layers import (
    activations,
    binary_operations,
    convolution,
    data_movement,
    depthwise,
    dropout,
    embedding,
    linear,
    normalisation,
    pooling,
    softmax,
)
from raysim._clients.numba_kernels.layers.data_movement import add_reorder_stage
from raysim._clients.numba_kernels.program_builder import ActivationLayout, ProgramBuilder
from raysim._clients.numba_kernels.tiled_matmul import LANES
from raysim._core import streams

PLACE: dict[type, Callable[..., None]] = {
    layer_descriptions.LinearStage: linear.place,
    layer_descriptions.Convolution: convolution.add_convolution_stage,
    layer_descriptions.Pooling: pooling.add_pooling_stage,
    layer_descriptions.Normalisation: normalisation.place,
    layer_descriptions.Activation: activations.add_activation_stage,
    layer_descriptions.Dropout: dropout.place,
    layer_descriptions.Softmax: softmax.add_softmax_stage,
    layer_descriptions.Embedding: embedding.add_embedding_stage,
    layer_descriptions.Gather: data_movement.add_gather_stage,
    layer_descriptions.Concatenation: data_movement.add_concat_stage,
    layer_descriptions.BinaryOpStage: binary_operations.add_binary_stage,
    layer_descriptions.TokenShift: lambda builder, stage: None,  # the backend shifts the training set once
}
"""Kind of stage -> the function that adds it."""
SPARSE = 0.4
"""Probability of dropout from which skipping its zeros pays."""


class CompiledNetwork:
    """The compiled stages of a network.

    Args:
        graph: the stages.
        shape: of an example's inputs.
        statistics: running statistics at the end of a row.
        held: the first columns of parameters in the row that get no gradient.
        passes: whether the inputs get a gradient, which then begins at ``dx`` among an example's numbers.
    """

    def __init__(
        self,
        graph: Graph,
        shape: Sequence[int],
        statistics: int,
        held: frozenset[int] = frozenset(),
        passes: bool = False,
    ) -> None:
        builder = ProgramBuilder(math.prod(shape), held, passes)
        _add_graph_stages(builder, graph)
        self._constants = torch.cat([torch.empty(0), *(t.detach().reshape(-1) for t in graph.constants)])
        add_reorder_stage(builder, np.arange(builder.size))
        self.inputs, self.outputs, self.statistics = builder.inputs, builder.size, statistics
        self.dropouts, self._built = builder.dropouts, builder.finish()
        self.dx = self._built.dx

    def allocate_for_thread(self, examples: int) -> tuple[Any, ...]:
        """Return the network for one thread of ``training.py``, with new memory for batches of this size.

        That is the table of stages; a ``PASS``, [1]; each example's numbers, [B, row], which begin with its inputs;
        where its outputs begin and end; and memory for the running statistics.
        """
        built, now = self._built, np.zeros(1, PASS)
        memory = np.zeros(LANES + built.shared + examples * built.row, np.float32)
        memory = memory[-memory.ctypes.data // 4 % LANES :]  # from the beginning of a line of the cache
        after_S = np.empty(self.statistics, np.float32)
        now[["memory", "shared", "row", "after"]] = (
            memory.ctypes.data,
            built.shared,
            built.row,
            after_S.ctypes.data,
        )
        now["constants"] = self._constants.data_ptr()
        rows_BR = memory[built.shared : built.shared + examples * built.row].reshape(examples, built.row)
        return built.stages, now, rows_BR, (built.out, built.out + self.outputs), after_S

    def allocate_for_clients(self, clients: int, examples: int) -> np.ndarray:
        """Return memory in which each client keeps a forward pass on so many examples, [C, M]."""
        return torch.zeros(clients, self.numbers(examples)).numpy()  # torch aligns it

    def numbers(self, examples: int) -> int:
        """Return how many numbers a pass on so many examples keeps."""
        return self._built.shared + examples * self._built.row

    def inputs_and_outputs(self, memory_CM: np.ndarray, examples: int) -> tuple[np.ndarray, np.ndarray]:
        """Return views of that memory, [C, B, I] and [C, B, O]."""
        built = self._built
        rows_CBR = memory_CM[:, built.shared : self.numbers(examples)].reshape(-1, examples, built.row)
        return rows_CBR[:, :, : self.inputs], rows_CBR[:, :, built.out : built.out + self.outputs]

    def keys(self, key_CK: Tensor | None) -> np.ndarray:
        """Return the key of each client, step and dropout, [C, K, D], given those of the steps; empty without any."""
        if key_CK is None or not self.dropouts:
            return np.empty((0, 0, 0), np.int64)
        keys = []
        for purposes in self.dropouts:
            key = key_CK
            for purpose in purposes:
                key = streams.key(key, *purpose)
            keys.append(key.numpy())
        return np.stack(keys, -1)


def _add_graph_stages(builder: ProgramBuilder, graph: Graph) -> None:
    """Add all stages. The last one that takes a result gets its memory, and those before it get copies."""
    uses = graph.result_use_counts()
    results = {0: builder.last}
    number = 0
    for chain in graph.split_into_chains():
        inputs = []
        for result in chain[0].inputs:
            builder.last = results[result]
            uses[result] -= 1
            if uses[result]:
                data_movement.fork(builder)
            inputs.append(builder.last)
        _add_chain_stages(builder, [node.stage for node in chain], *inputs)
        number += len(chain)
        results[number] = builder.last


def _add_chain_stages(
    builder: ProgramBuilder, chain: list[Stage], first: ActivationLayout, *others: ActivationLayout
) -> None:
    builder.last = first
    todo = _hoist_max_pooling(chain)
    more: list[Any] = list(others)
    while todo:
        stage = todo.pop(0)
        if isinstance(stage, Convolution) and stage.is_depthwise:
            depthwise.add_depthwise_stage(builder, stage)
            continue
        if isinstance(stage, Convolution) and todo and _is_max_pool(todo[0], stage.outputs):
            more = [todo.pop(0)]
        elif isinstance(stage, LinearStage):
            more = [has_sparse_gradient(todo)]
        PLACE[type(stage)](builder, stage, *more)
        more = []


def _is_max_pool(stage: Stage, channels: int) -> bool:
    """Return whether a stage is max pooling of this many channels."""
    return isinstance(stage, Pooling) and stage.share_Q is None and stage.channels == channels


def _hoist_max_pooling(found: Sequence[Stage]) -> list[Stage]:
    """Move max pooling before the stages that leave the largest number the largest; they then have less to do."""
    moved: list[Stage] = []
    for stage in found:
        at = len(moved)
        while at and isinstance(stage, Pooling) and stage.share_Q is None:
            before = moved[at - 1]
            rising = isinstance(before, Activation) and before.rising
            if not rising and not (isinstance(before, Dropout) and before.channels == stage.channels):
                break
            at -= 1
        moved.insert(at, stage)
    return moved


def has_sparse_gradient(following: Sequence[Stage]) -> bool:
    """Return whether about half of the gradient that these stages pass back is zero."""
    near = itertools.takewhile(lambda stage: isinstance(stage, (Activation, Dropout)), following)
    return any(stage == Activation("relu") or getattr(stage, "p", 0) >= SPARSE for stage in near)
