"""Gradient accumulation (``Local.accumulate``): a step's examples pass through the network in micro-batches.

The step's loss and gradient are means over all of its examples, or of its tokens that count. Each batch has random
numbers of its own, and is normalised by its own statistics.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

import torch
from torch import Tensor

from raysim._clients.backends.gradient_backend import GradientBackend
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._clients.rule_defined_loss import BlockLoss
from raysim._core import streams


def microbatch_random_key(key: Tensor, number: int) -> Tensor:
    """Return the key of one of a step's batches, from that of the step."""
    return streams.key(key, "batch", number) if number else key


def iter_client_microbatches(
    network: NetworkFunction, x_B: Tensor, y_B: Tensor, key: Tensor | None, at_once: int
) -> Iterator[tuple[Tensor, Tensor, Tensor | None, float]]:
    """Yield inputs, targets and key of each batch in one client's step, and its share of the step's loss."""
    shares = network.shares(x_B, y_B, at_once)
    for number, (x, y) in enumerate(zip(x_B.split(at_once), y_B.split(at_once), strict=True)):
        yield x, y, None if key is None else microbatch_random_key(key, number), shares[number]


class _Microbatch(NamedTuple):
    """One batch of a step: the clients that have examples in it, its places in the step, and their shares [A, 1]."""

    batch: Batch
    clients: list[int]
    rows: slice | Tensor
    places: slice
    share_A1: Tensor


def _split_into_microbatches(network: NetworkFunction, step: Batch) -> Iterator[_Microbatch]:
    C, B = step.y_CB.shape[:2]
    weight_CB = step.weight_CB
    at_once = step.at_once
    assert at_once is not None
    sizes = [B] * C if weight_CB is None else (weight_CB > 0).sum(1).tolist()  # padding comes last
    tokens_CB = None
    if network.is_loss_per_token:
        tokens_CB = network.tokens(step.x_CB, step.y_CB) * (1.0 if weight_CB is None else weight_CB)
    for number, first in enumerate(range(0, max(sizes), at_once)):
        clients = [c for c in range(C) if sizes[c] > first]
        places = slice(first, first + at_once)
        rows = slice(None) if len(clients) == C else torch.tensor(clients, device=step.y_CB.device)
        x_AB = step.x_CB[rows, places].contiguous()
        y_AB = step.y_CB[rows, places].contiguous()
        if weight_CB is None:
            weight_AB = None
            share_A1 = torch.full((C, 1), y_AB.shape[1] / B, device=y_AB.device)
        else:
            share_A1 = weight_CB[rows, places].sum(1, keepdim=True)
            weight_AB = weight_CB[rows, places] / share_A1
        if tokens_CB is not None:
            share_A1 = tokens_CB[rows, places].sum(1, keepdim=True) / tokens_CB[rows].sum(1, keepdim=True)
        key_A = None if step.key_C is None else microbatch_random_key(step.key_C[rows], number)
        yield _Microbatch(
            Batch(x_AB, y_AB, weight_AB, key_A, step.normalises), clients, rows, places, share_A1
        )


def gradient(
    backend: GradientBackend, x_CP: Tensor, step: Batch, loss: BlockLoss | None = None
) -> tuple[Tensor, Tensor]:
    """As ``Backend.gradient``, batch by batch."""
    if step.at_once is None:
        return backend.rule_gradient(x_CP, step, loss) if loss else backend.gradient(x_CP, step)
    S = backend.network.statistics
    loss_C = x_CP.new_zeros(len(x_CP))
    total_CP = torch.zeros_like(x_CP)
    x_CP = x_CP.clone() if S else x_CP  # each batch continues from the running statistics of the last
    unused: list[Any] | None = None
    for batch, clients, rows, _, share_A1 in _split_into_microbatches(backend.network, step):
        loss_A, grad_AP = gradient(backend, x_CP[rows], batch, loss and loss.of(clients))
        if S:
            x_CP[rows, -S:] = grad_AP[:, -S:]
        loss_C[rows] += loss_A * share_A1[:, 0]
        total_CP[rows] += grad_AP.mul_(share_A1)
        del grad_AP  # before the next one is computed
        unused = (
            backend.unused
            if unused is None
            else [u for u in unused if _is_parameter_still_unused(u, clients, backend.unused)]
        )
    backend.unused = unused or []
    if S:
        total_CP[:, -S:] = x_CP[:, -S:]
    return loss_C, total_CP


def _is_parameter_still_unused(place: tuple[slice, slice], clients: list[int], unused: list[Any]) -> bool:
    """Return whether a parameter has no gradient in a further batch of these clients either."""
    rows, columns = place
    if rows.start is None or rows.start not in clients:
        return True
    row = clients.index(rows.start)
    return (slice(row, row + 1), columns) in unused


def value(backend: GradientBackend, x_CP: Tensor, step: Batch, loss: BlockLoss | None = None) -> Tensor:
    """As ``Backend.value``, batch by batch."""
    if step.at_once is None:
        return backend.rule_value(x_CP, step, loss) if loss else backend.value(x_CP, step)
    loss_C = x_CP.new_zeros(len(x_CP))
    for batch, clients, rows, _, share_A1 in _split_into_microbatches(backend.network, step):
        loss_C[rows] += value(backend, x_CP[rows], batch, loss and loss.of(clients)) * share_A1[:, 0]
    return loss_C


def input_gradient(backend: GradientBackend, x_CP: Tensor, step: Batch) -> Tensor:
    """As ``Backend.input_gradient``, batch by batch."""
    if step.at_once is None:
        return backend.input_gradient(x_CP, step)
    grad_CB = torch.zeros_like(step.x_CB)
    for batch, _, rows, places, _ in _split_into_microbatches(backend.network, step):
        grad_CB[rows, places] = backend.input_gradient(x_CP[rows], batch)
    return grad_CB
