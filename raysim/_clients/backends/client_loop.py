"""The backend ``loop``: one client after the other, by autograd. The reference, and the usual backend on CPUs."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any, ClassVar

import torch
from torch import Tensor

from raysim._clients.backends.backend import Backend, mean_loss_report
from raysim._clients.backends.batches_in_client_order import iter_batches_by_client
from raysim._clients.backends.gradient_accumulation import iter_client_microbatches
from raysim._clients.backends.local_step import apply_post_step_updates, can_skip_unused_parameters
from raysim._clients.backends.per_tensor_step import PerLayerSegments, RowSegments, TensorListSgd
from raysim._clients.neural_network.functional_call import ClientLoss
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.optimizer_formulas import by_coordinate
from raysim._clients.rule_defined_loss import BlockLoss, client_loss_context
from raysim._clients.training.per_layer_optimizer import ByLayer
from raysim._clients.training.training_inputs_and_result import LocalStep, LocalTraining, LocalTrainingResult
from raysim._core.optimizer_calls import (
    init_optimizer_state,
)
from raysim._core.optimizer_interface import Optimizer, Rows

StepLayout = RowSegments | PerLayerSegments | TensorListSgd


class Loop(Backend):
    """Trains clients one after the other."""

    stacks: ClassVar[bool] = False
    fast_features = frozenset(
        {
            "term",
            "pull",
            "by_parameter",
            "clip_norm",
            "factor_CKG",
            "accumulate",
            "augment",
            "searches",
            "loss",
        }
    )

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._pieces: dict[bool, RowSegments] = {}

    def release(self) -> None:
        """Free the memory for gradients."""
        super().release()
        self._pieces.clear()

    @torch.no_grad()
    def train(self, training: LocalTraining) -> LocalTrainingResult:
        """Take one client after the other through all its steps, in one row that the network's parameters view.

        Objectives and optimisers that evaluate the loss themselves work on all clients at once, step by step.
        """
        step = training.step
        batches = training.batches
        kept = training.kept
        network = self.network
        if not self.can_use_fast_path(step, batches) or not batches.steps:
            return super().train(training)
        x_CP = training.x_CP
        first = step.rows(0, 1).optimizer
        # A block of a large model has a single client, which needs no second row.
        x_1P = x_CP if len(x_CP) == 1 else x_CP.new_empty(1, network.P)
        pieces = self._choose_step_layout(step, first, x_CP.device)
        network.on_cpu.active = True
        network.train(batches.keys)
        steps = iter_batches_by_client(batches)
        total_C = x_CP.new_zeros(len(x_CP))
        reported = {name: torch.empty_like(total_C) for name in first.reported}
        x_P = x_1P[0]
        rows = zip(x_CP, training.begin.expand_as(x_CP), total_C, strict=True)
        with network.parameters.at(network.unflatten_parameters(x_P), train=True) as parameters:
            for c, (end_P, begin_P, total) in enumerate(rows):
                now = step.rows(c, c + 1)
                x_P.copy_(begin_P)
                state = (
                    init_optimizer_state(now.optimizer, x_1P)
                    if kept is None
                    else {n: r[c : c + 1] for n, r in kept.items()}
                )
                for name in first.counted:
                    state[name].zero_()
                client_steps = itertools.islice(steps, batches.steps_C[c])
                with client_loss_context(step.loss, c) as loss_at:
                    self._train_one_client(
                        parameters, pieces, x_1P, state, client_steps, now, total, batches.at_once, loss_at
                    )
                if training.change:
                    torch.sub(x_P, begin_P, out=end_P)
                else:
                    end_P.copy_(x_P)
                for name, value_C in reported.items():
                    value_C[c] = state[name].flatten()[0]
        return training.build_result(mean_loss_report(total_C, batches) | reported)

    def _choose_step_layout(self, step: LocalStep, optimizer: Optimizer, device: torch.device) -> StepLayout:
        if isinstance(optimizer, ByLayer):
            return PerLayerSegments(self.network, optimizer)
        if device.type != "cpu" and TensorListSgd.suits(step):
            return TensorListSgd(self.network)
        whole = not by_coordinate(optimizer, device)
        if whole not in self._pieces:
            self._pieces[whole] = RowSegments(self.network, whole)
        return self._pieces[whole]

    def _train_one_client(
        self,
        parameters: dict[str, Tensor],
        pieces: StepLayout,
        x_1P: Tensor,
        state: Rows,
        steps: Iterator[tuple[Tensor, Tensor, Tensor | None]],
        step: LocalStep,
        total: Tensor,
        at_once: int | None,
        loss_at: ClientLoss | None,
    ) -> None:
        """Train the row that ``parameters`` view on a client's batches, and add its losses to ``total``."""
        network = self.network
        draws = network.draws or loss_at is not None
        skips = can_skip_unused_parameters(step.optimizer, step.term)
        cut: Any = pieces.of(x_1P, state)
        for k, (x_B, y_B, key) in enumerate(steps):
            key = key if draws else None
            if at_once is None:
                loss, gradients, after_S = network.gradients(parameters, x_B, y_B, key, loss_at=loss_at)
            else:
                batches = iter_client_microbatches(network, x_B, y_B, key, at_once)
                loss, gradients, after_S = self._accumulate_microbatch_gradients(
                    parameters, x_1P, batches, loss_at
                )
            self.unused = [(slice(None), network.columns[name]) for name in network.unused]
            skipped = self.without_gradient(step.optimizer, x_1P, state) if skips else ()
            pieces.update(cut, gradients, step.at(k))
            del gradients  # before the next ones are computed
            apply_post_step_updates(step, x_1P, skipped, after_S)
            total.add_(loss)

    def _accumulate_microbatch_gradients(
        self,
        parameters: dict[str, Tensor],
        x_1P: Tensor,
        batches: Iterator[tuple[Tensor, Tensor, Tensor | None, float]],
        loss_at: ClientLoss | None,
    ) -> tuple[Tensor, list[Tensor], Tensor | None]:
        """As ``NetworkFunction.gradients``, for the batches of a step; running statistics change after each."""
        network = self.network
        mean = x_1P.new_zeros(())
        sums = []
        after_S = None
        unused = set(network.columns)
        for x_B, y_B, key, share in batches:
            loss, gradients, after_S = network.gradients(parameters, x_B, y_B, key, loss_at=loss_at)
            if sums:
                torch._foreach_add_(sums, gradients, alpha=share)
            else:  # in new memory, since autograd may return one tensor for several parameters
                sums = list(torch._foreach_mul(gradients, share))
            del gradients  # before the next ones are computed
            if after_S is not None:
                x_1P[:, -len(after_S) :] = after_S
            mean.add_(loss, alpha=share)
            unused.intersection_update(network.unused)
        network.unused = [name for name in network.unused if name in unused]
        return mean, sums, after_S

    def gradient(self, x_CP: Tensor, batch: Batch) -> tuple[Tensor, Tensor]:
        """A backward pass for each row."""
        return self._gradient(x_CP, batch, None)

    def rule_gradient(self, x_CP: Tensor, batch: Batch, loss: BlockLoss) -> tuple[Tensor, Tensor]:
        """Likewise for a rule's loss."""
        return self._gradient(x_CP, batch, loss)

    def _gradient(self, x_CP: Tensor, batch: Batch, loss: BlockLoss | None) -> tuple[Tensor, Tensor]:
        network = self.network
        losses = []
        key_C = network.prepared_for(batch, alone=True)
        grad_CP = self.gradient_buffer(x_CP)
        self.unused = []  # a network may branch on its inputs
        for c, (x_P, of_client) in enumerate(zip(x_CP, _clients(batch), strict=True)):
            key = _client_entry_or_none(batch.key_C if loss else key_C, c)
            with client_loss_context(loss, c) as loss_at:
                losses.append(network.gradient(x_P, *of_client, key, grad_CP[c], loss_at))
            self.unused += [(slice(c, c + 1), network.columns[name]) for name in network.unused]
        return torch.stack(losses), grad_CP

    @torch.no_grad()
    def value(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """A forward pass for each row."""
        network = self.network
        key_C = self.network.prepared_for(batch, alone=True)
        losses = []
        for c, (x_P, of_client) in enumerate(zip(x_CP, _clients(batch), strict=True)):
            with network.parameters.at(network.unflatten_parameters(x_P)) as state:
                losses.append(network.loss_at(state, *of_client, _client_entry_or_none(key_C, c)))
        return torch.stack(losses)

    @torch.no_grad()
    def rule_value(self, x_CP: Tensor, batch: Batch, loss: BlockLoss) -> Tensor:
        """Likewise for a rule's loss."""
        network = self.network
        network.prepared_for(batch, alone=True)
        losses = []
        for c, (x_P, of_client) in enumerate(zip(x_CP, _clients(batch), strict=True)):
            with (
                network.parameters.at(network.unflatten_parameters(x_P)) as state,
                loss.of_client(c) as loss_at,
            ):
                losses.append(loss_at(state, *of_client, _client_entry_or_none(batch.key_C, c)))
        return torch.stack(losses)

    def input_gradient(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Gradient of the sum of a client's losses: an example's loss does not depend on the others."""
        network = self.network
        key_C = self.network.prepared_for(batch, alone=True)
        one_CB = self.unit_example_weights(batch)

        def of_client(c: int, x_P: Tensor) -> Tensor:
            x_B = batch.x_CB[c].detach().requires_grad_()
            with torch.enable_grad(), network.parameters.at(network.unflatten_parameters(x_P)):
                total = network.loss_at(
                    network.unflatten_parameters(x_P),
                    x_B,
                    batch.y_CB[c],
                    one_CB[c],
                    _client_entry_or_none(key_C, c),
                    by_example=True,
                )
                return torch.autograd.grad(total, x_B, materialize_grads=True)[0]

        return torch.stack([network.strictly(of_client, c, x_P) for c, x_P in enumerate(x_CP)])


def _clients(batch: Batch) -> Iterator[tuple[Tensor, Tensor, Tensor | None]]:
    """Yield every client's inputs, targets and weights; those of a plain mean as None, without the padding."""
    x_CB = batch.x_CB
    y_CB = batch.y_CB
    weight_CB = batch.weight_CB
    if weight_CB is None:
        yield from ((x_B, y_B, None) for x_B, y_B in zip(x_CB, y_CB, strict=True))
        return
    for c, weights in enumerate(weight_CB.tolist()):
        size = len(weights) - weights.count(0)
        plain = size and all(abs(weight * size - 1) < 1e-6 for weight in weights[:size])
        yield (x_CB[c, :size], y_CB[c, :size], None) if plain else (x_CB[c], y_CB[c], weight_CB[c])


def _client_entry_or_none(values_C: Tensor | None, c: int) -> Tensor | None:
    return None if values_C is None else values_C[c]
