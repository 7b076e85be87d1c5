"""Sum the updates of clients without giving them a copy of a wide first linear layer.

SGD is linear in its gradients, also with momentum, weight decay and a proximal term. The first layer's gradient is a
sum of products d xᵀ. So after any step that layer is (1 + e) W + Σ_j d_j x_jᵀ, over the different examples x_j that the
client has seen, and its output for x is (1 + e) W x + Σ_j (x · x_j) d_j. The client trains e and the d_j instead of W.

W x is then computed once for each example, however many epochs there are, and the sum of all updates is one product.
The products x · x_j do not depend on the model, so the trials of a stack share them.
"""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.hardware import threads
from raysim._clients.neural_network.tracing.layer_descriptions import NONE, Graph, LinearStage, Node
from raysim._clients.numba_kernels.factored_first_layer_loops import (
    sum_weight_updates,
    train_factored_clients,
)
from raysim._clients.numba_kernels.gather_distinct_examples import BlockExampleBuffers, ClientBatches
from raysim._clients.numba_kernels.layers.linear import SPARSE
from raysim._clients.numba_kernels.network_program import CompiledNetwork, has_sparse_gradient
from raysim._clients.numba_kernels.program_builder import round_up_to_multiple
from raysim._clients.numba_kernels.sparse_inputs import add_sparse_weight_updates
from raysim._clients.numba_kernels.tiled_matmul import LANES
from raysim._clients.training.training_inputs_and_result import weighted_sum

WIDE = 1 << 12
"""Weights from which the copies of a layer take longer than the further calls."""
MEMORY = 1 << 27
"""Bytes of the copied examples and their products, at most."""
STEP, ROW = 5, 36
"""Time of a step of the layer's copy, and of its start and sum, in multiplications for each weight (measured)."""
COPY, PRODUCT = 24, 1.25
"""The same for each number of an example: to copy it, and in a product x · x_j."""
OUTPUT, CALLS = 60, 2e7
"""The same for each output of the layer, which is copied several times; and for the further calls of a block."""


class SharedSgdStep(NamedTuple):
    """A step of SGD that is the same for all clients.

    Args:
        formula: as for ``factored_first_layer_loops.train_factored_clients``.
        decay: multiple of the parameters that is added to the gradient.
        proximal: the same of their change since the start.
    """

    formula: tuple[int, np.ndarray, np.ndarray]
    decay: float
    proximal: float


class FactoredLayer:
    """A network whose first layer ``can_factor_first_layer`` accepts."""

    def __init__(self, graph: Graph) -> None:
        layer = graph.stages[0]
        assert isinstance(layer, LinearStage)
        self._layer = layer
        biases = 0 if layer.bias == NONE else layer.outputs
        self._columns = slice(layer.weight, layer.weight + layer.products + biases)
        self._padded = round_up_to_multiple(layer.outputs, LANES)
        self._skips = int(has_sparse_gradient(graph.stages[1:]))
        self._rest = CompiledNetwork(
            _graph_without_first_layer(graph, self._columns), (layer.outputs,), 0, passes=True
        )
        self.release()

    def release(self) -> None:
        """Free the memory that is kept from one block to the next."""
        self.examples = BlockExampleBuffers(self._padded)

    def is_worth_factoring(self, steps: ClientBatches) -> bool:
        """Return whether these steps take less time than with a copy of the layer, and fit into ``MEMORY``."""
        I = self._layer.inputs
        H = self._layer.outputs
        visits_C = steps.examples_drawn_C
        slots_C = steps.max_distinct_examples_C
        pairs_C = slots_C * (slots_C - (visits_C == slots_C) * steps.size_CK[:, 0]) / 2
        added_C = I * (COPY * slots_C + PRODUCT * pairs_C) / steps.trials
        added_C += H * slots_C * (visits_C - slots_C / 2 + STEP * steps.steps_C) + H * OUTPUT * visits_C
        saved_C = I * H * (2 * (visits_C - slots_C) + STEP * steps.steps_C + ROW)
        fits = 4 * (slots_C * (I + H + slots_C)).sum() <= MEMORY
        return bool(fits and slots_C[0] and added_C.sum() + CALLS / steps.trials < saved_C.sum())

    def sum_updates(
        self,
        start_P: np.ndarray,
        step: SharedSgdStep,
        key_CKD: np.ndarray,
        weight_C: Tensor,
        into: tuple[Tensor, Tensor],
    ) -> None:
        """Train on the ``examples``; several threads may do so at once.

        Args:
            start_P: the model that all clients start from.
            step: their step.
            key_CKD: see ``CompiledNetwork.keys``.
            weight_C: their weights.
            into: receives the weighted sum of their updates, [P], and each one's mean loss, [C].
        """
        with np.errstate(all="ignore"):  # the run itself reports that it has diverged
            self._train(start_P, step, key_CKD, weight_C, into[0].numpy(), into[1].numpy())

    def _train(
        self,
        start_P: np.ndarray,
        step: SharedSgdStep,
        key_CKD: np.ndarray,
        weight_C: Tensor,
        total_P: np.ndarray,
        loss_C: np.ndarray,
    ) -> None:
        layer = self._layer
        own = self._columns
        block = self.examples
        C = len(weight_C)
        H = layer.outputs
        w_HI = start_P[own][: layer.products].reshape(H, -1)
        bias = start_P[own][layer.products :]
        start_R = np.concatenate([start_P[: own.start], start_P[own.stop :]])
        linear_R = start_R * np.float32(-step.proximal) if step.proximal else start_R[:0]
        d_MH = block.reuse("d", (len(block.seen.x_MI), self._padded))
        d_MH[:, H:] = 0
        small_CS = block.reuse("others", (C, 1 + H + len(start_R)))
        loss_C[:] = 0
        given = (
            self._rest.dx,
            block.seen,
            block.listed,
            (block.steps.size_CK, block.steps.steps_C, key_CKD),
            (*self._laid_out(w_HI, bias), np.float32(len(bias) > 0), start_R),
            step.formula,
            (np.float32(step.decay + step.proximal), np.float32(step.decay), linear_R),
            (weight_C.contiguous().numpy(), d_MH, small_CS, loss_C),
        )
        batch = block.steps.index_KCB.shape[2]
        threads.split_among_threads(
            (0, C), lambda left: train_factored_clients(self._rest.allocate_for_thread(batch), *given, left)
        )
        sum_S = weighted_sum(torch.from_numpy(small_CS), weight_C).numpy()
        e, d_H, change_R = sum_S[0], sum_S[1 : 1 + H], sum_S[1 + H :]
        total_P[: own.start] = change_R[: own.start]
        total_P[own.stop :] = change_R[own.start :]
        total_P[own][layer.products :] = e * bias + d_H[: len(bias)]
        self._sum_weight_updates(w_HI, e, d_MH, d_H, total_P[own][: layer.products].reshape(H, -1))
        loss_C /= block.steps.steps_C.astype(np.float32)

    def _laid_out(self, w_HI: np.ndarray, bias: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the weights as ``train_factored_clients`` takes them, and the offset of the layer's outputs."""
        block = self.examples
        H, I = w_HI.shape
        is_sparse = len(block.listed.begin_GM) > 0
        width = self._padded if is_sparse else LANES
        padded = np.pad(w_HI, ((0, -H % width), (0, 0))) if H % width else w_HI
        panels = block.reuse("weights", (len(padded) // width, I, width))
        panels[:] = padded.reshape(-1, width, I).swapaxes(1, 2)
        offset_H = block.usual * w_HI.sum(1) if is_sparse else np.zeros(H, np.float32)
        offset_H[: len(bias)] += bias
        return panels.reshape(-1), offset_H

    def _sum_weight_updates(
        self, w_HI: np.ndarray, e: np.float32, d_MH: np.ndarray, d_H: np.ndarray, total_HI: np.ndarray
    ) -> None:
        """Total <- e w + Σ_j d_j x_jᵀ, where d_H is the sum of the d_j."""
        block = self.examples
        H, I = w_HI.shape
        if not len(block.listed.begin_GM):
            pieces = max(1, min(threads.for_clients(), I // SPARSE))
            matrices = block.seen.x_MI, d_MH, w_HI.reshape(-1), e, total_HI
            columns = I // SPARSE // pieces * SPARSE
            threads.split_among_threads((0, pieces), sum_weight_updates, *matrices, self._skips, columns)
            return
        total_IH = block.reuse("weights", (I, self._padded))
        total_IH[:, :H] = block.usual * d_H
        threads.split_among_threads(
            (0, len(block.listed.begin_GM)), add_sparse_weight_updates, block.listed, d_MH, total_IH
        )
        total_HI[:] = total_IH[:, :H].T
        if e:
            total_HI += e * w_HI


def can_factor_first_layer(graph: Graph) -> bool:
    """Return whether a wide linear layer, which is trained as a whole, is the only one that takes the inputs."""
    layer = graph.stages[0] if graph.nodes else None
    if not isinstance(layer, LinearStage) or graph.result_use_counts()[0] != 1:
        return False
    is_trained = layer.weight >= 0 and layer.bias in (NONE, layer.weight + layer.products)
    return is_trained and layer.products >= WIDE


def _graph_without_first_layer(graph: Graph, columns: slice) -> Graph:
    """Return the stages behind the first, for rows without its columns."""
    nodes = []
    for stage, inputs in graph.nodes[1:]:
        behind = [name for name in ("weight", "bias") if getattr(stage, name, NONE) >= columns.stop]
        moved = {name: getattr(stage, name) - (columns.stop - columns.start) for name in behind}
        nodes.append(Node(replace(stage, **moved), tuple(result - 1 for result in inputs)))
    return Graph(nodes, graph.constants)
