"""Passes without training that rules ask for: over given inputs, and over each client's examples."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim.core.plugin import ConfigError
from raysim.engine import global_generators
from raysim.engine.host import Host
from raysim.engine.rule_loss import Values
from raysim.network.scores import labels_of
from raysim.network.view import Net

AT_ONCE = {"cpu": 1 << 8, "cuda": 1 << 12}
"""Examples in one forward pass."""
NO_LABELS = (
    "This rule counts labels. It needs one class for each example, and a score for each class or one for the labels 0 "
    "and 1. For other targets, use another rule, such as FedProx."
)


def outputs_on(host: Host, x_CP: Tensor, x_N: Tensor) -> Tensor:
    """Return the outputs of whole models on the same inputs, [C, N, ...]."""
    form = host.form.uncompiled()
    together = len(x_CP) if form.stacks else 1
    size = max(16, AT_ONCE[host.device.type] // together)
    pieces = [form.outputs(x_CP, x_B.expand(len(x_CP), *x_B.shape).contiguous()) for x_B in x_N.split(size)]
    return torch.cat(pieces, 1).float()


def sums_over_examples(
    host: Host, ids_C: np.ndarray, key_C: Tensor, x_CP: Tensor, function: Callable[..., Any], values: Values
) -> tuple[Any, float]:
    """Return the result of ``Cohort.sum`` at whole models, and the forward passes of each example."""
    network = host.network
    start_N = host.examples.shards.start_N
    network.train(False)
    network.on_cpu.active = True
    totals = []
    passes = []
    several = False
    for c, i in enumerate(ids_C.tolist()):
        index_n = torch.arange(int(start_N[i]), int(start_N[i + 1]))
        with (
            global_generators.seeded(key_C[c].cpu()),
            network.parameters.at(network.named(x_CP[c])) as state,
            values.of_client(c) as own,
        ):
            net = Net(network, state, values.head)
            total: list[Tensor] = []
            for index_B in index_n.split(AT_ONCE[host.device.type]):
                rows = function(net, *host.examples.at(index_B), *own)
                several = isinstance(rows, tuple)
                sums = [_summed(part, len(index_B)) for part in (rows if several else [rows])]
                total = list(map(torch.add, total, sums)) if total else sums
        totals.append(total)
        nets = [net, *(own[place] for place in values.frozen)]
        passes.append(sum(each.calls.forward + each.calls.trained for each in nets) / len(index_n))
    parts = tuple(torch.stack(part) for part in zip(*totals, strict=True))
    return parts if several else parts[0], passes[0]


def _summed(rows: Any, examples: int) -> Tensor:
    if not isinstance(rows, Tensor) or rows.shape[:1] != (examples,):
        got = list(rows.shape) if isinstance(rows, Tensor) else type(rows).__name__
        raise ConfigError(
            f"The function in Cohort.sum must return a value for each example, [{examples}, ...], or a tuple of such, "
            f"got {got}. raysim adds them up."
        )
    return rows.float().sum(0)


def label_counts(host: Host, ids_C: np.ndarray, classes: int) -> Tensor:
    """Return each client's number of training examples with each label, float32 [C, K]; K is 2 for one output."""
    host.network.require_calls("Counting labels")
    y_n = host.examples.y
    start_N = host.examples.shards.start_N
    binary = classes == 1 and y_n.shape[1:] in ((), (1,))
    if not binary and (y_n.dim() != 1 or y_n.is_floating_point()):
        raise ConfigError(NO_LABELS)
    classes = max(classes, 2)
    counts_CK = torch.zeros(len(ids_C), classes, device=host.device)
    for counts_K, i in zip(counts_CK, ids_C.tolist(), strict=True):
        if y_n.is_meta:  # labels are read with their inputs
            pieces = torch.arange(int(start_N[i]), int(start_N[i + 1])).split(AT_ONCE["cpu"])
            y_B = torch.cat([host.examples.at(index)[1] for index in pieces])
        else:
            y_B = y_n[start_N[i] : start_N[i + 1]]
        if binary and not ((y_B == 0) | (y_B == 1)).all():
            raise ConfigError(NO_LABELS)
        counts_K.copy_(torch.bincount(labels_of(y_B), minlength=classes))
    return counts_CK
