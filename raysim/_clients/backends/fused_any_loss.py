"""Any loss in the backend ``fused``: the loops compute the network, and autograd sees only the loss.

A step has three parts. The loss is called for many clients at once, under ``vmap``, with a ``FusedNet``. Autograd gives
its gradient by the outputs and features, which are small. From these the loops take the backward pass and the update.

A loss that ``vmap`` cannot run is called client by client. If it asks for something that the loops cannot do, such as
a gradient by the inputs, torch computes the network too.
"""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
import torch
from torch import Tensor
from torch.func import vmap

from raysim._clients.backends.backend import Backend
from raysim._clients.backends.client_loop import Loop
from raysim._clients.backends.fused_calls import (
    KernelSteps,
    take_steps,
    unpadded_example_counts,
    write_gradients,
)
from raysim._clients.backends.fused_net import ClientGroup, FusedNet, Programs
from raysim._clients.backends.fused_optimizer_arrays import has_kernel_formula
from raysim._clients.backends.local_step import BatchObjective
from raysim._clients.backends.stacked_rule_loss import StackedLoss, group_clients_by_batch_size, pays_to_stack
from raysim._clients.batches import Batches
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.neural_network.tracing.trace_forward import NoStages
from raysim._clients.regularisers import Term
from raysim._clients.rule_defined_loss import BlockLoss, LossCallStats, LossRandomness
from raysim._clients.training.training_inputs_and_result import LocalStep, LocalTraining, LocalTrainingResult
from raysim._core.optimizer_interface import Rows

if TYPE_CHECKING:
    from raysim._clients.numba_kernels.network_program import CompiledNetwork

KEPT = 1 << 23
"""Numbers that one forward pass keeps for all clients that take a step together."""


class _Backward(NamedTuple):
    """What is left of a step's gradient once autograd is done.

    Args:
        loss_C: the losses.
        program: of the loss's last pass.
        steps: resume that pass.
        rest_CP: the gradient through earlier passes and through parameters that the loss has read; None if zero.
        after_CS: the running statistics after all passes.
        groups: own the memory of the passes.
    """

    loss_C: Tensor
    program: CompiledNetwork
    steps: KernelSteps
    rest_CP: Tensor | None
    after_CS: Tensor
    groups: list[ClientGroup]


class _NotBegun(Exception):
    """The loops cannot compute a loss, and no client has moved yet."""


class AnyLoss(Backend):
    """Computes a rule's loss, or an experiment's loss that the loops do not have."""

    autocasts = False
    fast_features = frozenset(
        {"term", "pull", "clip_norm", "factor_CKG", "frozen", "augment", "objective", "loss"}
    )

    @cached_property
    def _programs(self) -> Programs:
        return Programs(self.network)

    def _by_torch(self, loss: BlockLoss | None, clients: int) -> Backend:
        stacks = loss and pays_to_stack(self.network, clients)
        return (StackedLoss if stacks else Loop)(self.network, self.objective)

    def release(self) -> None:
        """Free the memory for gradients and passes."""
        super().release()
        if programs := vars(self).get("_programs"):
            programs.release()

    def gradient(self, x_CP: Tensor, batch: Batch) -> tuple[Tensor, Tensor]:
        """See ``GradientBackend``."""
        return self.rule_gradient(x_CP, batch, None)

    def rule_gradient(self, x_CP: Tensor, batch: Batch, loss: BlockLoss | None) -> tuple[Tensor, Tensor]:
        """See ``GradientBackend``."""
        return self._gradient(x_CP, batch, loss, self.gradient_buffer(x_CP))

    def value(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """See ``GradientBackend``."""
        return self.rule_value(x_CP, batch, None)

    def rule_value(self, x_CP: Tensor, batch: Batch, loss: BlockLoss | None) -> Tensor:
        """Return the losses of ``rule_gradient``, but leave its last gradient, which a line search still needs."""
        return self._gradient(x_CP, batch, loss, x_CP.new_empty(x_CP.shape))[0]

    def input_gradient(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Return the gradient with respect to the inputs, computed by torch."""
        return Loop(self.network).input_gradient(x_CP, batch)

    def _gradient(
        self, x_CP: Tensor, batch: Batch, loss: BlockLoss | None, grad_CP: Tensor
    ) -> tuple[Tensor, Tensor]:
        observed = loss.observed if loss else LossCallStats()
        loss_C = x_CP.new_empty(len(x_CP))
        for a, b in self._parts(len(x_CP), batch.y_CB.shape[1]):
            left = self._try_loss(x_CP[a:b], batch.rows(a, b), loss and loss.of(slice(a, b)), observed)
            if left is None:
                other = self._by_torch(loss, len(x_CP))
                result = other.rule_gradient(x_CP, batch, loss) if loss else other.gradient(x_CP, batch)
                self.unused = other.unused
                return result
            write_gradients(left.program, left.steps, x_CP[a:b], grad_CP[a:b])
            if left.rest_CP is not None:
                grad_CP[a:b] += left.rest_CP
            grad_CP[a:b, self._trained :] = left.after_CS
            loss_C[a:b] = left.loss_C
        self.unused = []
        return loss_C, grad_CP

    @torch.no_grad()
    def train(self, training: LocalTraining) -> LocalTrainingResult:
        """As ``Backend.train``."""
        with contextlib.suppress(_NotBegun):
            return super().train(training)
        return self._by_torch(training.step.loss, len(training.x_CP)).train(training)

    def train_steps(
        self, x_CP: Tensor, state: Rows, batches: Batches, step: LocalStep, start_P: Tensor | None
    ) -> Tensor:
        """Let the loops update each client in its backward pass, if they have the optimiser's formula."""
        lr_changes = step.factor_CKG is not None
        if not (self.can_use_fast_path(step, batches) and has_kernel_formula(step.optimizer, lr_changes)):
            return super().train_steps(x_CP, state, batches, step, start_P)
        observed = step.loss.observed if step.loss else LossCallStats()
        total_C = x_CP.new_zeros(len(x_CP))
        for k in range(batches.steps):
            C = batches.active(k)
            batch = self.perturbed(x_CP[:C], batches.at(k))
            for a, b in self._parts(C, batches.width):
                x_AP, now = x_CP[a:b], step.rows(a, b).during(range(k, k + 1))
                rows = {name: value[a:b] for name, value in state.items()}
                left = self._try_loss(x_AP, batch.rows(a, b), now.loss, observed)
                if left is None and k == a == 0:
                    raise _NotBegun
                if left is None:
                    total_C[a:b] += BatchObjective(self, batch.rows(a, b), now.at(0)).take_step(x_AP, rows)
                    continue
                if left.rest_CP is not None:  # it is the gradient of a linear term
                    now = replace(
                        now, term=(now.term or Term()) + Term(0.0, left.rest_CP[:, : self._trained])
                    )
                x_AP[:, self._trained :] = left.after_CS
                take_steps(left.program, left.steps, x_AP, None, rows, now)
                total_C[a:b] += left.loss_C
        return total_C

    @property
    def _trained(self) -> int:
        return self.network.P - self.network.statistics

    def _parts(self, clients: int, examples: int) -> Iterator[tuple[int, int]]:
        """Yield ranges of clients whose passes are kept at once."""
        most = max(1, KEPT // self._programs.program(training=True).numbers(examples))
        size = -(-clients // -(-clients // most))
        return ((a, min(clients, a + size)) for a in range(0, clients, size))

    def _try_loss(
        self, x_CP: Tensor, batch: Batch, loss: BlockLoss | None, observed: LossCallStats
    ) -> _Backward | None:
        """Call the loss for all clients at once, or else for one after the other; None if the loops cannot serve it."""
        while observed.compiles:
            try:
                with torch.enable_grad(), warnings.catch_warnings():
                    warnings.filterwarnings("ignore", ".*performance drop")
                    return self._loss_and_backward(x_CP.detach(), batch, loss, observed.stacks)
            except Exception as error:  # torch raises it again if the function itself is wrong
                if observed.stacks and not isinstance(error, NoStages):
                    observed.stacks = False
                else:
                    observed.compiles = False
        return None

    def _loss_and_backward(
        self, x_CP: Tensor, batch: Batch, loss: BlockLoss | None, stacks: bool
    ) -> _Backward:
        C = len(x_CP)
        after_CS = x_CP[:, self._trained :].clone(memory_format=torch.contiguous_format)
        loss_C, rest_CP = x_CP.new_empty(C), None
        groups = []
        for group, some in self._groups(batch, loss, stacks, after_CS):
            net = FusedNet(group, x_CP, group.clients, trains=True)
            loss_A = self._call(group, net, some, loss and loss.of(group.clients.tolist()))
            leaves = [leaf for kept in group.kept for leaf in kept.leaves]
            found = iter(
                torch.autograd.grad(loss_A.sum(), [*leaves, *net.leaves.values()], allow_unused=True)
            )
            reaches_all = False
            for kept in group.kept:
                gradients = [(leaf, next(found)) for leaf in kept.leaves]
                reaches_all |= gradients[0][1] is not None
                parts = [
                    (torch.zeros_like(t) if g is None else g).reshape(*t.shape[:2], -1) for t, g in gradients
                ]
                kept.results_CBO[group.clients] = torch.cat(parts, 2).numpy()
            if not reaches_all:  # torch's optimisers leave out the parameters without a gradient
                raise NoStages("the loss does not use the network's outputs")
            for name, gradient in zip(net.leaves, found, strict=True):
                if gradient is not None:
                    rest_CP = torch.zeros_like(x_CP) if rest_CP is None else rest_CP
                    rest_CP[group.clients, self.network.columns[name]] = gradient.reshape(len(gradient), -1)
            loss_C[group.clients] = loss_A.detach()
            groups.append(group)
        *earlier, last = _join_passes(groups)
        for program, steps in earlier:
            write_gradients(program, steps, x_CP, grad_CP := x_CP.new_empty(x_CP.shape))
            rest_CP = grad_CP if rest_CP is None else rest_CP.add_(grad_CP)
        return _Backward(loss_C, *last, rest_CP, after_CS, groups)

    def _groups(
        self, batch: Batch, loss: BlockLoss | None, stacks: bool, after_CS: Tensor
    ) -> Iterator[tuple[ClientGroup, Batch]]:
        """Yield the clients for which the loss is called at once, with their batches."""
        size_C1 = unpadded_example_counts(batch)
        if size_C1 is None:
            raise NoStages("the examples have weights")
        if stacks:
            padded = (loss is None or loss.per_example) and not self.network.loss.of_batch
            found = group_clients_by_batch_size(batch, padded)
        else:
            singles = (([slice(c, c + 1)], int(size)) for c, size in enumerate(size_C1[:, 0]))
            found = ((ranges, batch.without_padding(ranges, size)) for ranges, size in singles)
        for ranges, some in found:
            clients = np.r_[tuple(ranges)]
            size_A = None if some.weight_CB is None else size_C1[clients, 0]
            width = some.y_CB.shape[1]
            yield (
                ClientGroup(self._programs, clients, len(size_C1), width, size_A, some.key_C, after_CS),
                some,
            )

    def _call(self, group: ClientGroup, net: FusedNet, batch: Batch, loss: BlockLoss | None) -> Tensor:
        """Return the losses of a group of clients, [A]."""
        network, A = self.network, len(group.clients)

        def frozen(_: object, x_P: Tensor) -> FusedNet:
            return FusedNet(group, group.of_all(x_P), np.arange(A), trains=False)

        entries = loss.entries() if loss else []

        def of_client(_: object) -> Tensor:
            x_B, y_B = group.of_one(batch.x_CB), group.of_one(batch.y_CB)
            weight_B, key = (None if t is None else group.of_one(t) for t in (batch.weight_CB, batch.key_C))
            if loss is None:
                return network.mean(network.on_device(net.loss, net(x_B), y_B), x_B, y_B, weight_B)
            with contextlib.ExitStack() as stack:
                if self._programs.graphs[False] or not loss.values.frozen:
                    values = loss.values.arguments_for_client(list(map(group.of_one, entries)), frozen)
                elif A == 1:  # such as with batch normalisation: torch computes the frozen models
                    values = stack.enter_context(loss.values.of_client(int(loss.place_C[0])))
                else:
                    raise NotImplementedError("Frozen models go one by one.")
                stack.enter_context(_WithoutAutograd.of_step(key, x_B.device))
                return loss.mean(net, x_B, y_B, values, not loss.place_C[0], weight_B)

        # It takes vmap longer to sort out many arguments than it takes the group.
        return vmap(of_client)(batch.y_CB) if A > 1 else of_client(None)[None]


def _join_passes(groups: list[ClientGroup]) -> Iterator[tuple[CompiledNetwork, KernelSteps]]:
    """Yield each pass of the loss, for the clients of all groups in the order of their rows."""
    order_C = np.argsort(np.concatenate([group.clients for group in groups]))
    if len({tuple(kept.program for kept in group.kept) for group in groups}) > 1:
        raise NoStages("the loss makes other passes for some clients")
    for kept in zip(*(group.kept for group in groups), strict=True):
        memory_C = np.concatenate([each.memory_A for each in kept])[order_C]
        size_C = np.concatenate([each.size_A for each in kept])[order_C]
        yield kept[0].program, KernelSteps.resuming(memory_C, size_C)


class _WithoutAutograd(LossRandomness):
    """Also stops a loss that takes gradients itself, which would not reach through the compiled passes."""

    def replacement(self, function: Any) -> Callable[..., Any] | None:
        if function in (torch.autograd.grad, torch.autograd.backward, Tensor.backward, Tensor.register_hook):
            raise NoStages("the loss calls autograd")
        return super().replacement(function)
