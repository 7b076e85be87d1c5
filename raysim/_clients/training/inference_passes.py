"""Passes without training that rules ask for: over given inputs, and over each client's examples."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.func import vmap

from raysim._clients.backends.stacked_rule_loss import pays_to_stack
from raysim._clients.batches import Positions
from raysim._clients.hardware import global_random_generators
from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.neural_network.features_and_head import Net
from raysim._clients.neural_network.layers.vmap_replacements import stackable
from raysim._clients.neural_network.logits_detection import class_labels
from raysim._clients.rule_defined_loss import RuleLossArguments
from raysim._clients.worker import ClientWorker
from raysim._core.plugin import ConfigError

AT_ONCE = {"cpu": 1 << 8, "cuda": 1 << 12}
"""Examples in one forward pass."""
IN_STACK = {"cpu": 32, "cuda": 128}
"""Examples of each client in one forward pass of a stack, at least. Memory then decides on the number of clients."""
NO_LABELS = (
    "This rule counts labels. It needs one class for each example, and a logit for each class or one for the labels 0 "
    "and 1. For other targets, use another rule, such as FedProx."
)


def model_outputs_on_inputs(worker: ClientWorker, x_CP: Tensor, x_N: Tensor) -> Tensor:
    """Return the outputs of whole models on the same inputs, [C, N, ...]."""
    backend = worker.backend.eager_backend()
    together = len(x_CP) if backend.stacks else 1
    size = max(16, AT_ONCE[worker.device.type] // together)
    pieces = [
        backend.outputs(x_CP, x_B.expand(len(x_CP), *x_B.shape).contiguous()) for x_B in x_N.split(size)
    ]
    return torch.cat(pieces, 1).float()


def sums_over_examples(
    worker: ClientWorker,
    positions: Positions,
    key_C: Tensor,
    x_CP: Tensor,
    function: Callable[..., Any],
    values: RuleLossArguments,
) -> tuple[Any, float]:
    """Return the result of ``Cohort.sum`` at whole models, and the forward passes of each example.

    ``key_C`` is on the CPU. It seeds torch's generators for a function that draws from them.
    """
    worker.network.train(False)
    if worker.backend.stacks and (worker.device.type != "cpu" or pays_to_stack(worker.network, len(x_CP))):
        try:
            with warnings.catch_warnings():
                warnings.filterwarnings("ignore", ".*performance drop")
                return worker.network.strictly(_sum_vectorised, worker, positions, x_CP, function, values)
        except (
            Exception
        ) as error:  # such as a draw or a branch under vmap; the loop raises a real mistake again
            if is_out_of_memory(error):
                raise
    return _sum_client_by_client(worker, positions, key_C, x_CP, function, values)


def _sum_client_by_client(
    worker: ClientWorker,
    positions: Positions,
    key_C: Tensor,
    x_CP: Tensor,
    function: Callable[..., Any],
    values: RuleLossArguments,
) -> tuple[Any, float]:
    network = worker.network
    network.on_cpu.active = True
    totals = []
    passes = []
    several = False
    for c, (padded_n, real_n) in enumerate(zip(*positions, strict=True)):
        index_n = padded_n[real_n]
        with (
            global_random_generators.seed_generators_inside(key_C[c]),
            network.parameters.at(network.unflatten_parameters(x_CP[c])) as state,
            values.of_client(c) as own,
        ):
            net = Net(network, state, values.head)
            total: list[Tensor] = []
            for index_B in index_n.split(AT_ONCE[worker.device.type]):
                rows = function(net, *worker.examples.at(index_B), *own)
                several = isinstance(rows, tuple)
                sums = [
                    _require_per_example_values(part, len(index_B)).sum(0)
                    for part in (rows if several else [rows])
                ]
                total = list(map(torch.add, total, sums)) if total else sums
        totals.append(total)
        passes.append(_count_forwarded_examples(net, own, values) / len(index_n))
    parts = tuple(torch.stack(part) for part in zip(*totals, strict=True))
    return parts if several else parts[0], passes[0]


def _sum_vectorised(
    worker: ClientWorker,
    positions: Positions,
    x_CP: Tensor,
    function: Callable[..., Any],
    values: RuleLossArguments,
) -> tuple[Any, float]:
    """Compute the sums of all clients at once, on padded batches."""
    network = worker.network
    network.on_cpu.active = False
    clients, largest = positions[0].shape
    passed = []

    def of_client(x_P: Tensor, x_B: Tensor, y_B: Tensor, real_B: Tensor, entries: list[Tensor]) -> Any:
        net = Net(network, network.unflatten_parameters(x_P), values.head)
        own = values.arguments_under_vmap(entries)
        rows = function(net, x_B, y_B, *own)
        passed.append(_count_forwarded_examples(net, own, values))
        add_up = lambda part: (
            _require_per_example_values(part, len(x_B)).movedim(0, -1).where(real_B, 0).sum(-1)
        )
        return tuple(map(add_up, rows)) if isinstance(rows, tuple) else add_up(rows)

    total = None
    kind = worker.device.type
    size = max(IN_STACK[kind], AT_ONCE[kind] // clients)
    for index_CB, real_CB in zip(*(each.split(size, 1) for each in positions), strict=True):
        x_CB, y_CB = worker.examples.at(index_CB)
        with stackable(network.device, network.autocast, network.target):
            sums = vmap(of_client)(x_CP, x_CB, y_CB, real_CB.to(worker.device), values.entries(slice(None)))
        if total is None:
            total = sums
        elif isinstance(total, tuple):
            total = tuple(map(torch.add, total, sums))
        else:
            total = total + sums
    return total, sum(passed) / largest


def _count_forwarded_examples(net: Net, own: list[Any], values: RuleLossArguments) -> int:
    """Return how many examples have passed a client's network, and the frozen models among its values."""
    nets = [net, *(own[place] for place in values.frozen)]
    return sum(each.calls.forward + each.calls.trained for each in nets)


def _require_per_example_values(rows: Any, examples: int) -> Tensor:
    """Return what the function in ``Cohort.sum`` gave, as float32; raise ConfigError unless it is [B, ...]."""
    if not isinstance(rows, Tensor) or rows.shape[:1] != (examples,):
        got = list(rows.shape) if isinstance(rows, Tensor) else type(rows).__name__
        raise ConfigError(
            f"The function in Cohort.sum must return a value for each example, [{examples}, ...], or a tuple of such, "
            f"got {got}. raysim adds them up."
        )
    return rows.float()


def label_counts(worker: ClientWorker, positions: Positions, classes: int) -> Tensor:
    """Return each client's number of training examples with each label, float32 [C, K]; K is 2 for one output."""
    worker.network.require_callable_network("Counting labels")
    y_n = worker.examples.y
    binary = classes == 1 and y_n.shape[1:] in ((), (1,))
    if not binary and (y_n.dim() != 1 or y_n.is_floating_point()):
        raise ConfigError(NO_LABELS)
    classes = max(classes, 2)
    label_C = _labels_of_clients(worker, positions)
    if binary and not all(((y_B == 0) | (y_B == 1)).all() for y_B in label_C):
        raise ConfigError(NO_LABELS)
    counts_CK = torch.zeros(len(label_C), classes)
    for counts_K, y_B in zip(counts_CK, label_C, strict=True):
        counts_K.copy_(torch.bincount(class_labels(y_B), minlength=classes))
    return counts_CK.to(worker.device)


def _labels_of_clients(worker: ClientWorker, positions: Positions) -> Sequence[Tensor]:
    """Return each client's labels on the CPU, after a single wait for a GPU."""
    examples = worker.examples
    index_CB, real_CB = positions
    index_n = index_CB[real_CB]
    if examples.y.is_meta:  # labels are read with their inputs
        y_n = torch.cat([examples.at(index)[1] for index in index_n.split(AT_ONCE["cpu"])])
    else:
        y_n = examples.y[index_n]
    return y_n.cpu().split(real_CB.sum(1).tolist())
