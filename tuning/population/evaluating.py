"""Evaluate the global models of a stack's trials in one pass over a set of examples."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from raysim.core.gpu_arithmetic import gpu_arithmetic
from raysim.engine.examples.measured_sets import chunks
from raysim.engine.host import Host
from raysim.engine.machine import threads
from raysim.network.chain import loss_and_gradient
from raysim.network.function import NetworkFunction

MODELS = 32  # models evaluated at once; more are no faster and take more memory


@torch.no_grad()
def evaluate_models(host: Host, x_TP: Tensor, part: str) -> list[list[tuple[float, float | None, int]]]:
    """Return for each model the sum of losses, the sum of hits and the number of examples of each chunk."""
    x_TP = x_TP.to(host.device)
    numbers = chunks(host.dataset, host.examples.shards, part)
    if host.network.chain is None:  # activations of many networks at once may be gigabytes
        return [host.evaluate(x_P, numbers, part) for x_P in x_TP]
    results: list[list[tuple[float, float | None, int]]] = []
    with gpu_arithmetic(host.device, host.arithmetic):
        for models in x_TP.split(MODELS):
            pieces = _by_chunk(host, numbers, part, functools.partial(_sums, host.network, models))
            results += [list(of_trial) for of_trial in zip(*pieces, strict=True)]
    return results


def _by_chunk(
    host: Host, numbers: list[int], part: str, measure: Callable[[Tensor, Tensor], Any]
) -> list[Any]:
    """As ``Host.by_examples``, on all cores. Of a set that is not in memory, each holds one chunk at a time."""
    cores = min(threads.for_clients(), len(numbers))
    if cores < 2 or host.device.type != "cpu":
        return host.by_examples(numbers, part, measure)
    at_once = len(numbers) if isinstance(host.measured.of(part)[0], Tensor) else cores
    pieces = []
    for first in range(0, len(numbers), at_once):
        read = [host.measured.chunk(part, c) for c in numbers[first : first + at_once]]
        pieces += threads.run_jobs([functools.partial(measure, *chunk) for chunk in read], cores)
    return pieces


def _sums(
    network: NetworkFunction, x_TP: Tensor, x_n: Tensor, y_n: Tensor
) -> list[tuple[float, float | None, int]]:
    """The sum of losses, the sum of hits and the number of examples of each model."""
    T, n, chain = len(x_TP), len(y_n), network.chain
    assert chain is not None
    y_Tn = y_n.expand(T, *y_n.shape)
    out_TOn = chain.outputs_of_models(x_TP, x_n)
    # By column: reductions over a short last axis are slow.
    loss_Tn = loss_and_gradient(chain.loss, out_TOn, y_Tn)[0]
    hits = network.loss.hits(out_TOn.mT.flatten(0, 1), y_n.repeat(T, *[1] * (y_n.dim() - 1)))
    sums = lambda value: value.view(T, -1).sum(1, dtype=torch.float64).tolist()
    return list(zip(sums(loss_Tn), [None] * T if hits is None else sums(hits), [n] * T, strict=True))
