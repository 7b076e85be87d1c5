"""The ``Net`` that a loss gets in the backend ``fused``: its passes run in the compiled loops.

Autograd sees their outputs and features as leaves. Each client keeps a pass in a memory of its own, from which the
backward pass resumes once torch has computed the gradients of those leaves.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.backends.fused_calls import StartRowAddresses, tokens_as_floats
from raysim._clients.backends.fused_programs import with_features
from raysim._clients.backends.stacked_autograd import unflatten_rows
from raysim._clients.hardware import threads
from raysim._clients.neural_network.features_and_head import (
    Net,
    NetworkCallCounts,
    find_head,
    suspend_keyed_randomness,
)
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.tracing.layer_descriptions import Dropout, Graph
from raysim._clients.neural_network.tracing.trace_forward import NoStages, trace_stage_graph
from raysim._core import streams
from raysim._core.machine import torch_internals

if TYPE_CHECKING:
    from raysim._clients.numba_kernels.network_program import CompiledNetwork

LEVEL = 1
"""Of the outermost ``vmap``."""


class Programs:
    """A network's compiled passes, made when a loss first calls for them, and their memory."""

    def __init__(self, network: NetworkFunction) -> None:
        assert network.few is not None
        self.network, self.head, self.few = network, find_head(network), network.few
        self.graphs = {training: self._trace(training) for training in (True, False)}
        """The stages in and outside training; None for a mode that has none."""
        net = Net(network, network.unflatten_parameters(network.initial()), self.head)
        with torch.no_grad():
            self.output_shape = network.eval_outputs(network.initial(), self.few.clone()).shape[1:]
            has_features = self.head.name is not None and self.graphs[True]
            self.feature_shape = net.features(self.few.clone()).shape[1:] if has_features else ()
        self._programs: dict[tuple[bool, bool | None], CompiledNetwork] = {}
        self._memory: dict[tuple[CompiledNetwork, int], np.ndarray] = {}

    def _trace(self, training: bool) -> Graph | None:
        try:
            graph = trace_stage_graph(self.network, training)
        except NoStages:
            return None
        return graph if training or not any(isinstance(stage, Dropout) for stage in graph.stages) else None

    def program(self, training: bool, before_dropout: bool | None = None) -> CompiledNetwork:
        """Return the pass that computes the outputs, and also features unless ``before_dropout`` is None."""
        from raysim._clients.numba_kernels.network_program import CompiledNetwork

        if (training, before_dropout) not in self._programs:
            graph = self.graphs[training]
            if graph is None:
                raise NoStages("the network has no stages in this mode")
            if before_dropout is not None:
                graph = with_features(graph, self.network, math.prod(self.output_shape), before_dropout)
            self._programs[training, before_dropout] = CompiledNetwork(
                graph, self.few.shape[1:], self.network.statistics
            )
        return self._programs[training, before_dropout]

    def memory(self, program: CompiledNetwork, number: int, clients: int, examples: int) -> np.ndarray:
        """Return the memory [>= C, M] for one of the passes that a loss keeps at once; steps use it in turn."""
        memory_CM = self._memory.get((program, number))
        if memory_CM is None or len(memory_CM) < clients or memory_CM.shape[1] < program.numbers(examples):
            memory_CM = self._memory[program, number] = program.allocate_for_clients(clients, examples)
        return memory_CM

    def release(self) -> None:
        """Free the memory."""
        self._memory.clear()


class KeptPass(NamedTuple):
    """A forward pass of some clients that awaits its backward pass.

    Args:
        program: computed it.
        memory_A: address of each client's memory.
        size_A: its examples.
        leaves: the outputs, and the features if they were asked for, [A, B, ...].
        results_CBO: their place in the memory of all clients, which takes their gradients.
    """

    program: CompiledNetwork
    memory_A: np.ndarray
    size_A: np.ndarray
    leaves: list[Tensor]
    results_CBO: np.ndarray


@dataclass
class ClientGroup:
    """A of the C clients of a step, for which a loss is called once: under ``vmap``, or for a single one.

    Args:
        programs: of the network.
        clients: their rows, [A].
        count: C.
        width: examples in each batch, with the padding.
        size_A: their examples without padding; None if the batches have none.
        key_A: the keys of their step; None outside training.
        after_CS: running statistics, which each pass in training updates.
    """

    programs: Programs
    clients: np.ndarray
    count: int
    width: int
    size_A: np.ndarray | None
    key_A: Tensor | None
    after_CS: Tensor
    kept: list[KeptPass] = field(default_factory=list)

    def of_all(self, t: Tensor) -> Tensor:
        """Return a tensor of the loss's call for all of these clients, [A, ...]."""
        A = len(self.clients)
        whole, axis = torch_internals.unwrap_batched(t, LEVEL) if A > 1 else (t, None)
        return whole.expand(A, *whole.shape) if axis is None else whole.movedim(axis, 0)

    def of_one(self, t_A: Tensor) -> Tensor:
        """Undo ``of_all``."""
        return torch_internals.wrap_batched(t_A, 0, LEVEL) if len(self.clients) > 1 else t_A[0]

    def forward(
        self,
        program: CompiledNetwork,
        starts: StartRowAddresses,
        x_B: Tensor,
        key_A: Tensor | None,
        keeps: bool,
    ) -> list[Tensor]:
        """Return the outputs of a pass, and its features if it has them, and keep it for a gradient if asked to."""
        from raysim._clients.numba_kernels.training import forward_clients

        programs, clients = self.programs, self.clients
        x_AB = self.of_all(x_B)
        A, B = x_AB.shape[:2]
        is_usual = x_AB.shape[2:] == programs.few.shape[1:] and x_AB.dtype == programs.few.dtype
        if is_usual and not x_AB.is_floating_point():
            graph = programs.graphs[True]
            assert graph is not None
            x_AB = tokens_as_floats(x_AB.flatten(0, 1), graph)
        is_padding_known = self.size_A is None or self.width == B
        if not (B and is_usual and x_AB.is_floating_point() and is_padding_known) or x_AB.requires_grad:
            raise NoStages("the loss gives the network unusual inputs")
        size_A = np.full(A, B) if self.size_A is None else self.size_A
        memory_CM = programs.memory(program, len(self.kept), self.count, B)
        inputs_CBI, results_CBO = program.inputs_and_outputs(memory_CM, B)
        inputs_CBI[clients] = x_AB.reshape(A, B, -1).numpy()
        memory_A = memory_CM.ctypes.data + memory_CM.strides[0] * clients
        after_A = self.after_CS.data_ptr() + 4 * self.after_CS.shape[1] * clients
        key_AKD = program.keys(key_A if key_A is None else key_A[:, None])
        given = memory_A, starts.address_C, size_A, key_AKD, after_A
        threads.split_among_threads(
            (0, A), lambda left: forward_clients(program.allocate_for_thread(0), *given, left)
        )
        place_B = np.arange(B)  # padding gets the first example's results, as it has its target
        results_ABO = torch.from_numpy(results_CBO[clients[:, None], place_B * (place_B < size_A[:, None])])
        O = math.prod(programs.output_shape)
        leaves = [results_ABO[..., :O].reshape(A, B, *programs.output_shape)]
        if program.outputs > O:
            leaves.append(results_ABO[..., O:].reshape(A, B, *programs.feature_shape))
        if keeps:
            leaves = [_as_leaf(leaf) for leaf in leaves]
            self.kept.append(KeptPass(program, memory_A, size_A, leaves, results_CBO))
        return [self.of_one(leaf.clone()) for leaf in leaves]  # the loss may write to them


class FusedNet(Net):
    """The networks of a group of clients, as a loss sees one of them.

    Args:
        group: the clients.
        x_VP: rows of parameters.
        row_A: each client's row among them.
        trains: False for a frozen model.
    """

    def __init__(self, group: ClientGroup, x_VP: Tensor, row_A: np.ndarray, trains: bool) -> None:
        self._group, self._rows, self._trains = group, (x_VP, row_A), trains
        self._network, self._head = group.programs.network, group.programs.head
        self._module = self._network.module
        self._starts = StartRowAddresses.of(x_VP, row_A, self._network.P)
        self.calls = NetworkCallCounts()
        self.leaves: dict[str, Tensor] = {}
        """The parameters [A, ...] by name, if the loss has used them outside a pass."""

    @cached_property
    def _state(self) -> dict[str, Tensor]:  # pyright: ignore[reportIncompatibleVariableOverride]  # made when needed
        x_VP, row_A = self._rows
        with suspend_keyed_randomness():
            state = unflatten_rows(self._network, x_VP[row_A])
            if self._trains:
                self.leaves = {name: _as_leaf(state[name]) for name in self._network.columns}
            with torch.enable_grad():
                return {name: self._group.of_one(t_A) for name, t_A in (state | self.leaves).items()}

    def _outputs(self, x_B: Tensor) -> Tensor:
        return self._pass(x_B, None)[0]

    def features_and_outputs(self, x_B: Tensor, before_dropout: bool = False) -> tuple[Tensor, Tensor]:
        """See ``Net``."""
        out_BK, z_BD = self._pass(x_B, before_dropout)
        self.calls.count(len(x_B))
        return z_BD, out_BK

    def with_parameters(self, parameters: Mapping[str, Tensor]) -> Net:
        """Leave such a loss to torch."""
        raise NoStages("the loss replaces parameters")

    def _pass(self, x_B: Tensor, before_dropout: bool | None) -> list[Tensor]:
        group = self._group
        key_A = group.key_A if self._trains else None
        with suspend_keyed_randomness():
            program = group.programs.program(key_A is not None, before_dropout)
            if key_A is not None and program.dropouts and self.calls.number:
                key_A = streams.key(key_A, "call", self.calls.number)
            return group.forward(program, self._starts, x_B, key_A, self._trains and torch.is_grad_enabled())


def _as_leaf(t: Tensor) -> Tensor:
    leaf = t.detach()
    leaf.requires_grad = True  # vmap refuses the method, although this tensor is outside it
    return leaf
