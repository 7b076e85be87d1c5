"""Calls of the compiled loops: their arguments as arrays and addresses, and their division among threads."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.backends.fused_optimizer_arrays import (
    PLAIN,
    OptimizerFormulaArrays,
    as_padded_numpy_rows,
    formula_coefficients,
    learning_rate_factors,
    optimizer_moments,
    per_client_column,
)
from raysim._clients.hardware import threads
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.neural_network.tracing.layer_descriptions import Embedding, Gather, Graph, TokenShift
from raysim._clients.optimizer_formulas import Velocity
from raysim._clients.regularisers import Term
from raysim._clients.training.per_layer_optimizer import ByLayer
from raysim._clients.training.training_inputs_and_result import LocalStep
from raysim._core.optimizer_interface import Rows

if TYPE_CHECKING:
    from raysim._clients.numba_kernels.network_program import CompiledNetwork

NO_ADDRESSES = np.empty(0, np.int64)


class StartRowAddresses(NamedTuple):
    """The address of the row that each client starts from, [C], and the tensors that must outlive its use."""

    address_C: np.ndarray
    memory: object

    @classmethod
    def of(cls, rows: Tensor | Sequence[Tensor], row_C: np.ndarray, P: int) -> StartRowAddresses:
        """Locate each client's row, in one tensor or in a tensor for each row."""
        if isinstance(rows, Tensor):
            rows = rows.reshape(-1, P)
            rows = rows if rows.stride(1) == 1 else rows.contiguous()
            fit = rows.dtype == torch.float32
            address_V = rows.data_ptr() + 4 * rows.stride(0) * np.arange(len(rows))
        else:
            rows = [row.contiguous() for row in rows]
            fit = all(row.dtype == torch.float32 and row.numel() == P for row in rows)
            address_V = np.array([row.data_ptr() for row in rows])
        if not fit or not rows[0].is_cpu:  # the loops would read other memory
            raise ValueError(f"Clients must start from float32 rows of {P} numbers on the CPU.")
        return cls(address_V[row_C], rows)


class ExampleArrays(NamedTuple):
    """Inputs [N, I], and either labels [N] or targets [N, O]; the other is empty."""

    x_NI: np.ndarray
    label_N: np.ndarray
    y_NO: np.ndarray


class KernelSteps(NamedTuple):
    """The batches of some clients, as ``numba_kernels/training.py`` takes them.

    Args:
        size_CK: number of examples of each client and step.
        steps_C: number of steps of each client.
        key_CKD: keys of dropouts; see ``CompiledNetwork.keys``.
        parts: ranges of clients, arrays that hold their examples, and the examples of each step, [K, C, B].
        at_once: examples that pass through the network together, if a step has several batches.
        batches_per_step: their number.
        memory_C: addresses of forward passes from which a single step resumes; none to compute them.
    """

    size_CK: np.ndarray
    steps_C: np.ndarray
    key_CKD: np.ndarray
    parts: Iterable[tuple[tuple[int, int], ExampleArrays, np.ndarray]]
    at_once: int | None = None
    batches_per_step: int = 1
    memory_C: np.ndarray = NO_ADDRESSES

    @classmethod
    def single(
        cls, arrays: ExampleArrays, index_CB: np.ndarray, size_C1: np.ndarray, key_CKD: np.ndarray
    ) -> KernelSteps:
        """One step of each client, on the first ``size_C1`` of its positions in the arrays."""
        C = len(index_CB)
        return cls(size_C1, np.ones(C, np.int64), key_CKD, [((0, C), arrays, index_CB[None])])

    @classmethod
    def resuming(cls, memory_C: np.ndarray, size_C: np.ndarray) -> KernelSteps:
        """One step of each client after its forward pass on so many examples, which needs them no more."""
        none = ExampleArrays(
            np.zeros((1, 0), np.float32), np.zeros(1, np.int64), np.zeros((0, 0), np.float32)
        )
        index_CB = np.zeros((len(size_C), size_C.max()), np.int64)
        C, no_keys = len(size_C), np.empty((0, 0, 0), np.int64)
        parts = [((0, C), none, index_CB[None])]
        return cls(size_C.reshape(C, 1), np.ones(C, np.int64), no_keys, parts, memory_C=memory_C)


def take_steps(
    program: CompiledNetwork,
    steps: KernelSteps,
    x_CP: Tensor,
    starts: StartRowAddresses | None,
    state: Rows,
    step: LocalStep,
) -> Tensor:
    """Train rows and state in place, and return summed losses, [C]. With ``starts``, the rows receive the updates."""
    torch.autograd.graph.increment_version([x_CP, *state.values()])  # torch does not see the loops write
    C, P = x_CP.shape
    T = P - program.statistics
    term = step.term or Term()
    pull = step.pull
    loss_C = np.zeros(C, np.float32)
    formulas = OptimizerFormulaArrays(step, state, C, T, P)
    scale = formulas.decay + term.scale
    whole_gradient = None
    if step.clip_norm or steps.at_once or step.frozen or isinstance(step.optimizer, ByLayer):
        scale = term.scale
        whole_gradient = (float(step.clip_norm or 0), steps.batches_per_step, *formulas.runs())
    _train(
        program,
        steps,
        (as_padded_numpy_rows(x_CP), starts.address_C if starts else NO_ADDRESSES, *formulas.moments),
        formulas.numbers,
        (per_client_column(scale, C), _as_read_rows_array(term.linear, T)),
        (per_client_column(pull.strength if pull else 0, C), _as_read_rows_array(pull and pull.towards, P)),
        loss_C,
        whole_gradient,
    )
    formulas.finish(steps.steps_C)
    return torch.from_numpy(loss_C)


def write_gradients(program: CompiledNetwork, steps: KernelSteps, at: Tensor, grad_CP: Tensor) -> np.ndarray:
    """Write the gradients at a point, [P] or [C, P], as a plain step of size -1, and return the losses, [C]."""
    C, P = grad_CP.shape
    loss_C = np.zeros(C, np.float32)
    starts = StartRowAddresses.of(at.detach(), np.arange(C) % (at.numel() // P), P)
    _train(
        program,
        steps,
        (as_padded_numpy_rows(grad_CP), starts.address_C, *optimizer_moments(PLAIN, {}, C, P)),
        (*formula_coefficients(Velocity(), -1.0, {}, C), learning_rate_factors(None)),
        (per_client_column(0.0, C), _as_read_rows_array(None, P)),
        (per_client_column(0.0, C), _as_read_rows_array(None, P)),
        loss_C,
        None,
    )
    return loss_C


def _train(program: CompiledNetwork, steps: KernelSteps, *given: Any) -> None:
    """Call ``numba_kernels.training.train`` with these further arguments. Each thread takes the next client."""
    from raysim._clients.numba_kernels.training import train

    def work(arrays: ExampleArrays, index_KCB: np.ndarray, left: np.ndarray) -> None:
        width = index_KCB.shape[2]
        network = program.allocate_for_thread(min(steps.at_once or width, width))
        batches = index_KCB, steps.size_CK, steps.steps_C, steps.key_CKD, steps.memory_C
        train(network, tuple(arrays), batches, *given, left)

    for clients, arrays, index_KCB in steps.parts:
        threads.split_among_threads(clients, work, arrays, index_KCB)


def _as_read_rows_array(t: Tensor | None, P: int) -> np.ndarray:
    """Rows to read: one for each client, or a few that clients use in turn; no rows for None."""
    return np.empty((0, P), np.float32) if t is None else t.reshape(-1, P).contiguous().numpy()


def tokens_as_floats(x: Tensor, graph: Graph) -> Tensor:
    """Tokens as float32, shifted as the network does; unchanged if one is not in its embedding, for torch to refuse."""
    shifted = x.reshape(len(x), -1)
    columns = {0: np.arange(shifted.shape[1])}  # of the results that are tokens
    for result, (stage, inputs) in enumerate(graph.nodes, 1):
        if isinstance(stage, TokenShift):
            shifted = shifted + torch.tensor(stage.offset)
            columns[result] = columns[0]
        elif isinstance(stage, Gather) and inputs[0] in columns:
            columns[result] = columns[inputs[0]][stage.index]
        elif isinstance(stage, Embedding):
            lowest, highest = shifted[:, columns[inputs[0]]].aminmax()
            if lowest < 0 or highest >= stage.number:
                return x
    return shifted.to(torch.float32).view(x.shape)


def unpadded_example_counts(batch: Batch) -> np.ndarray | None:
    """Examples of each client before the padding, [C, 1]; None unless their weights are those of a plain mean."""
    C, B = batch.y_CB.shape[:2]
    weight_CB = batch.weight_CB
    if weight_CB is None:
        return np.full((C, 1), B)
    size_C1 = (weight_CB > 0).sum(1, keepdim=True)
    return size_C1.numpy() if torch.allclose(weight_CB, (torch.arange(B) < size_C1) / size_C1) else None
