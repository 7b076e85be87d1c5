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
from raysim._clients.neural_network.layers.vmap_attention import disable_hf_mask_skipping
from raysim._clients.neural_network.layers.vmap_replacements import stackable
from raysim._clients.neural_network.stacked_minibatch import Batch

T = TypeVar("T")


def _with_vmap_context(method: Callable[..., T]) -> Callable[..., T]:
    """Decorate a method that calls the network on a stack of clients."""

    @functools.wraps(method)
    def run(backend: Stacked, *given: Any) -> T:
        if torch.compiler.is_compiling():
            return method(backend, *given)
        network = backend.network
        # On a CPU it is autograd that breaks recurrent layers into operations which vmap can batch.
        as_on_gpus = network.recurrent and method.__name__ in ("value", "outputs")
        with stackable(network.device, network.autocast, "cuda" if as_on_gpus else network.target):
            return network.strictly(method, backend, *given)

    return run


class Stacked(Backend):
    """Trains all clients of a stack at once."""

    shared_by_trials = True

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        disable_hf_mask_skipping()

    @_with_vmap_context
    def gradient(self, x_CP: Tensor, batch: Batch) -> tuple[Tensor, Tensor]:
        """Return losses and gradients from one backward pass for all rows."""
        key_C = self.network.prepared_for(batch, alone=False)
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

    @_with_vmap_context
    @torch.no_grad()
    def value(self, x_CP: Tensor, batch: Batch) -> Tensor:
        """Return the losses from one forward pass for all rows."""
        key_C = self.network.prepared_for(batch, alone=False)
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
        """The batch with weights, if the network has running statistics: in a stack that is the faster way."""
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


def _vmap_in_dims(batch: Batch, key_C: Tensor | None) -> tuple[int | None, ...]:
    """The client axis of each of ``_loss``'s arguments."""
    return 0, 0, 0, None if batch.weight_CB is None else 0, None if key_C is None else 0
