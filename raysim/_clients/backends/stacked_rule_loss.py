"""Gradients of a rule's loss for all clients at once, by torch alone."""

from __future__ import annotations

import functools
import warnings
from typing import ClassVar

import torch
from torch import Tensor
from torch.func import vmap

from raysim._clients.backends.client_loop import Loop
from raysim._clients.backends.stacked_autograd import compute_stack_gradients, join_gradients
from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.layers.vmap_replacements import stackable
from raysim._clients.neural_network.stacked_minibatch import Batch, put_rows, take_rows
from raysim._clients.rule_defined_loss import BlockLoss

FEWEST = 4
"""Clients from which a stack is faster than a loop on a CPU."""
LARGE = 1 << 16
"""Parameters of a perceptron from which a loop is faster on a CPU, since one client stays in the cache."""


def pays_to_stack(network: NetworkFunction, clients: int) -> bool:
    """Return whether a perceptron computes a rule's loss faster in a stack than in a loop."""
    return bool(network.chain) and (network.device.type != "cpu" or (clients >= FEWEST and network.P < LARGE))


class StackedLoss(Loop):
    """Stacks the clients whose batches have the same size, so that a rule's function never sees padding.

    On a GPU, a function that is ``per_example`` gets the padded batches of all clients instead.
    A function that ``vmap`` cannot run, such as one that branches on its batch, runs client by client.
    """

    stacks: ClassVar[bool] = True
    fast_features = frozenset()

    def rule_gradient(self, x_CP: Tensor, batch: Batch, loss: BlockLoss) -> tuple[Tensor, Tensor]:
        """See ``Gradients``."""
        if loss.observed.stacks:
            try:
                with warnings.catch_warnings():
                    warnings.filterwarnings("ignore", ".*performance drop")
                    return self.network.strictly(self._vectorised_loss_and_gradient, x_CP, batch, loss)
            except Exception as error:  # the loop raises it again if the function itself is wrong
                if is_out_of_memory(error):
                    raise
                loss.observed.stacks = False
        return super().rule_gradient(x_CP, batch, loss)

    def rule_value(self, x_CP: Tensor, batch: Batch, loss: BlockLoss) -> Tensor:
        """See ``Gradients``."""
        if not loss.observed.stacks:
            return super().rule_value(x_CP, batch, loss)
        # A line search compares these losses with those of the gradient, and may still need that gradient's memory.
        return StackedLoss(self.network).rule_gradient(x_CP, batch, loss)[0]

    def _vectorised_loss_and_gradient(
        self, x_CP: Tensor, batch: Batch, loss: BlockLoss
    ) -> tuple[Tensor, Tensor]:
        network = self.network
        network.prepared_for(batch, alone=False)
        loss_C = x_CP.new_empty(len(x_CP))
        grad_CP = self.gradient_buffer(x_CP)
        self.unused = []
        padded = loss.per_example and network.device.type != "cpu"
        for ranges, stack in group_clients_by_batch_size(batch, padded):
            clients = [c for rows in ranges for c in range(rows.start, rows.stop)]
            x_AP = take_rows(x_CP, ranges)
            losses = functools.partial(self._losses_and_statistics, batch=stack, loss=loss.of(clients))
            loss_A, gradients, after_AS = compute_stack_gradients(network, x_AP, losses)
            grad_AP = grad_CP[ranges[0]] if len(ranges) == 1 else torch.empty_like(x_AP)
            join_gradients(gradients, after_AS, grad_AP)
            if len(ranges) > 1:
                put_rows(grad_CP, ranges, grad_AP)
            put_rows(loss_C, ranges, loss_A)
            self.unused += [
                (slice(c, c + 1), network.columns[name]) for name in network.unused for c in clients
            ]
        return loss_C, grad_CP

    def _losses_and_statistics(
        self, state: dict[str, Tensor], batch: Batch, loss: BlockLoss
    ) -> tuple[Tensor, ...]:
        """Return the losses [A], and the running statistics after the batch [A, S] if there are any."""
        network = self.network

        def of_client(
            state: dict[str, Tensor],
            x_B: Tensor,
            y_B: Tensor,
            weight_B: Tensor | None,
            key: Tensor | None,
            entries: list[Tensor],
        ) -> tuple[Tensor, ...]:
            loss_at = loss.with_values(loss.values.arguments_under_vmap(entries), counted=not loss.place_C[0])
            value = loss_at(state, x_B, y_B, weight_B, key)
            return (value, network.running.after(state)) if network.statistics else (value,)

        given = (state, batch.x_CB, batch.y_CB, batch.weight_CB, batch.key_C, loss.entries())
        stacked = vmap(of_client, in_dims=tuple(None if value is None else 0 for value in given))
        target = "cuda" if network.recurrent else network.target
        with stackable(network.device, network.autocast, target, folds=True):
            return stacked(*given)


def group_clients_by_batch_size(batch: Batch, padded: bool) -> list[tuple[list[slice], Batch]]:
    """Return ranges of rows with their examples: all of them if ``padded``, otherwise for each size of batch."""
    if padded or batch.weight_CB is None:
        return [([slice(0, len(batch.y_CB))], batch)]
    return [(ranges, batch.without_padding(ranges, size)) for size, ranges in batch.group_by_size().items()]
