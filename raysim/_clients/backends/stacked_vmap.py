"""The backend ``stacked``: all clients at once, by ``vmap`` over flat vectors. For GPUs and general networks."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import replace
from typing import Any, TypeVar

import torch
from torch import Tensor
from torch.func import grad, grad_and_value, vmap

from raysim._clients.backends.backend import Backend
from raysim._clients.backends.local_step import apply_post_step_updates
from raysim._clients.backends.per_tensor_step import StackSegments
from raysim._clients.backends.stacked_autograd import compute_stack_gradients, join_gradients, unflatten_rows
from raysim._clients.batches import Batches
from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.neural_network.layers.vmap_attention import disable_hf_mask_skipping
from raysim._clients.neural_network.layers.vmap_replacements import stackable
from raysim._clients.neural_network.stacked_minibatch import Batch, put_rows, take_rows
from raysim._clients.optimizer_formulas import by_coordinate
from raysim._clients.training.training_inputs_and_result import LocalStep
from raysim._core.optimizer_calls import state_of_first_clients
from raysim._core.optimizer_interface import Rows

T = TypeVar("T")
MOST_SIZES = 4
"""Sizes of batch in a step up to which a stack for each takes fewer launches than masked batch normalisation."""


def _with_vmap_context(method: Callable[..., T]) -> Callable[..., T]:
    """Decorate a method that calls the network on a stack of clients."""

    @functools.wraps(method)
    def run(backend: Stacked, *given: Any) -> T:
        if torch.compiler.is_compiling():
            return method(backend, *given)
        network = backend.network
        # On a CPU it is autograd that breaks recurrent layers into operations which vmap can batch.
        as_on_gpus = network.recurrent and method.__name__ in ("value", "outputs")
        target = "cuda" if as_on_gpus else network.target
        if backend.folds:
            try:
                with stackable(network.device, network.autocast, target, folds=True):
                    return network.strictly(method, backend, *given)
            except Exception as error:  # a hook on a tensor, for one, works only inside ``torch.func.grad``
                if is_out_of_memory(error):
                    raise
        folds, backend.folds = backend.folds, False
        try:
            with stackable(network.device, network.autocast, target):
                return network.strictly(method, backend, *given)
        except Exception:  # so folding was not the cause
            backend.folds = folds
            raise

    return run


class Stacked(Backend):
    """Trains all clients of a stack at once."""

    shared_by_trials = True
    fast_features = frozenset({"term", "pull", "by_parameter", "clip_norm", "factor_CKG", "augment"})

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.folds = self.network.folds
        """Whether clients are folded into channels, and ordinary autograd takes the backward pass."""
        disable_hf_mask_skipping()

    def train_steps(
        self, x_CP: Tensor, state: Rows, batches: Batches, step: LocalStep, start_P: Tensor | None
    ) -> Tensor:
        """On a GPU, update large parameters from their gradients where these are, instead of joining them into rows."""
        network = self.network
        is_plain = self.folds and not (network.statistics or self.unused or x_CP.is_cpu)
        if not (is_plain and Stacked.fast_features >= self.features(step, batches)):
            return super().train_steps(x_CP, state, batches, step, start_P)
        pieces = StackSegments(network, whole=not by_coordinate(step.rows(0, 1).optimizer, x_CP.device))
        if len(pieces) == 1:
            return super().train_steps(x_CP, state, batches, step, start_P)
        total_C = x_CP.new_zeros(len(x_CP))
        for k in range(batches.steps):
            C = batches.active(k)
            now = step.rows(0, C).at(k)
            loss_A, gradients = self._gradient_by_parameter(x_CP[:C], batches.at(k))
            pieces.update(pieces.of(x_CP[:C], state_of_first_clients(state, C)), gradients, now)
            del gradients  # before the next ones are computed
            apply_post_step_updates(now, x_CP[:C], (), None)
            total_C[:C].add_(loss_A)
        return total_C

    @_with_vmap_context
    def _gradient_by_parameter(self, x_CP: Tensor, batch: Batch) -> tuple[Tensor, list[Tensor]]:
        network = self.network
        if not self.folds:
            loss_C, grad_CP = self.gradient(x_CP, batch)
            return loss_C, list(unflatten_rows(network, grad_CP).values())
        network.prepared_for(batch, alone=False)
        loss_C, gradients, _ = compute_stack_gradients(network, x_CP, functools.partial(self._losses, batch))
        return loss_C, gradients

    @_with_vmap_context
    def gradient(self, x_CP: Tensor, batch: Batch) -> tuple[Tensor, Tensor]:
        """Return losses and gradients from one backward pass for all rows."""
        key_C = self.network.prepared_for(batch, alone=False)
        if self._folds:
            return self._gradient_by_autograd(x_CP, batch)
        batch = self._ensure_example_weights(batch)
        axes = _vmap_in_dims(batch, key_C)
        rows = (x_CP, batch.x_CB, batch.y_CB, batch.weight_CB, key_C)
        if not self.network.statistics:
            grad_CP, loss_C = vmap(grad_and_value(self._loss), in_dims=axes)(*rows)
            return loss_C, grad_CP
        gradient = vmap(grad_and_value(self._loss_and_statistics, has_aux=True), in_dims=axes)
        grad_CP, (loss_C, after_CS) = gradient(*rows)
        grad_CP[:, -self.network.statistics :] = after_CS
        return loss_C, grad_CP

    @property
    def _folds(self) -> bool:
        return not torch.compiler.is_compiling() and self.folds

    def _gradient_by_autograd(self, x_CP: Tensor, batch: Batch) -> tuple[Tensor, Tensor]:
        network = self.network
        stacks = self._split_to_avoid_padding(batch)
        grad_CP = self.gradient_buffer(x_CP)
        losses = []
        for ranges, stack in stacks:
            x_AP = take_rows(x_CP, ranges)
            loss_A, gradients, after_AS = compute_stack_gradients(
                network, x_AP, functools.partial(self._losses, stack)
            )
            grad_AP = grad_CP[ranges[0]] if len(ranges) == 1 else torch.empty_like(x_AP)
            join_gradients(gradients, after_AS, grad_AP)
            del gradients  # before the next ones are computed
            if len(ranges) > 1:
                put_rows(grad_CP, ranges, grad_AP)
            losses.append(loss_A)
        return _in_client_order(stacks, losses), grad_CP

    def _split_to_avoid_padding(self, batch: Batch) -> list[tuple[list[slice], Batch]]:
        """Return stacks with their rows: one for each size of batch, if that lets torch's batch normalisation run."""
        if batch.weight_CB is not None and self.network.running.mixes_examples:
            groups = batch.group_by_size()
            if len(groups) <= MOST_SIZES and 0 not in groups:
                return [(ranges, batch.without_padding(ranges, size)) for size, ranges in groups.items()]
        return [([slice(0, len(batch.y_CB))], batch)]

    def _losses(self, batch: Batch, state: dict[str, Tensor]) -> tuple[Tensor, ...]:
        """Return the losses [C], and the running statistics after the batch [C, S] if there are any."""
        network = self.network

        def of_client(state: dict[str, Tensor], *examples: Any) -> tuple[Tensor, ...]:
            loss = network.loss_at(state, *examples)
            return (loss, network.running.after(state)) if network.statistics else (loss,)

        key_C = batch.key_C if network.draws else None
        return vmap(of_client, _vmap_in_dims(batch, key_C))(
            state, batch.x_CB, batch.y_CB, batch.weight_CB, key_C
        )

    @_with_vmap_context
    @torch.no_grad()
    def value(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Return the losses from one forward pass for all rows."""
        key_C = self.network.prepared_for(batch, alone=False)
        if self._folds:
            stacks = self._split_to_avoid_padding(batch)
            states = (unflatten_rows(self.network, take_rows(x_CP, ranges)) for ranges, _ in stacks)
            losses = [self._losses(stack, state)[0] for (_, stack), state in zip(stacks, states, strict=True)]
            return _in_client_order(stacks, losses)
        batch = self._ensure_example_weights(batch)
        value = vmap(self._loss, in_dims=_vmap_in_dims(batch, key_C))
        return value(x_CP, batch.x_CB, batch.y_CB, batch.weight_CB, key_C)

    @_with_vmap_context
    def input_gradient(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Gradient of the sum of a client's losses: an example's loss does not depend on the others."""
        key_C = self.network.prepared_for(batch, alone=False)
        one_CB = self.unit_example_weights(batch)
        gradient = vmap(grad(self._summed_example_loss), in_dims=(0, 0, 0, 0, None if key_C is None else 0))
        return gradient(batch.x_CB, x_CP, batch.y_CB, one_CB, key_C)

    def _ensure_example_weights(self, batch: Batch) -> Batch:
        """The batch with weights, if the network has running statistics: without folding that is the faster way."""
        if batch.weight_CB is not None or not self.network.statistics:
            return batch
        return replace(batch, weight_CB=self.unit_example_weights(batch) / batch.y_CB.shape[1])

    @_with_vmap_context
    @torch.no_grad()
    def outputs(self, x_CP: Tensor, x_CB: Tensor) -> Tensor:
        """Return the outputs from one forward pass for all rows."""
        self.network.prepared_for(Batch(x_CB, x_CB), alone=False)
        return vmap(lambda x_P, x_B: self.network.outputs(self.network.unflatten_parameters(x_P), x_B, None))(
            x_CP, x_CB
        )

    def _loss(
        self, x_P: Tensor, x_B: Tensor, y_B: Tensor, weight_B: Tensor | None, key: Tensor | None
    ) -> Tensor:
        return self.network.loss_at(self.network.unflatten_parameters(x_P), x_B, y_B, weight_B, key)

    def _loss_and_statistics(
        self, x_P: Tensor, x_B: Tensor, y_B: Tensor, weight_B: Tensor | None, key: Tensor | None
    ) -> tuple[Tensor, Tensor]:
        state = self.network.unflatten_parameters(x_P)
        return self.network.loss_at(state, x_B, y_B, weight_B, key), self.network.running.after(state)

    def _summed_example_loss(
        self, x_B: Tensor, x_P: Tensor, y_B: Tensor, one_B: Tensor, key: Tensor | None
    ) -> Tensor:
        return self.network.loss_at(
            self.network.unflatten_parameters(x_P), x_B, y_B, one_B, key, by_example=True
        )


def _in_client_order(stacks: list[tuple[list[slice], Batch]], losses: list[Tensor]) -> Tensor:
    """Join the losses of several stacks, [C]."""
    if len(losses) == 1:
        return losses[0]
    loss_C = losses[0].new_empty(sum(map(len, losses)))
    for (ranges, _), loss_A in zip(stacks, losses, strict=True):
        put_rows(loss_C, ranges, loss_A)
    return loss_C


def _vmap_in_dims(batch: Batch, key_C: Tensor | None) -> tuple[int | None, ...]:
    """The client axis of each of ``_loss``'s arguments."""
    return 0, 0, 0, None if batch.weight_CB is None else 0, None if key_C is None else 0
