"""Lower bounds on the memory of a network's checks and of a local step, tested before either begins."""

from __future__ import annotations

import warnings
from contextlib import suppress
from typing import Any

import numpy as np
import torch
from torch import nn

from raysim._clients.hardware import memory_estimate
from raysim._clients.hardware.network_size import Size
from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.checks.trial_training_step import sample_check_examples
from raysim._clients.neural_network.functional_call import NetworkFunction, count_activations
from raysim._coordinator.preparation.memory_sizes import LIBRARIES, PROCESS
from raysim._core import streams
from raysim._core.interfaces import Dataset, Model
from raysim._core.local_training_settings import Local
from raysim._core.losses import CrossEntropy
from raysim._core.machine import mmap_tensor_pool
from raysim._core.traits import get_component_trait
from raysim._core.warning_categories import PerformanceWarning
from raysim.models.custom import has_user_network

CHECKS = 8
"""Vectors that the checks of a network take before the run, with its copies."""
ERROR = 1.2
"""Factor by which the estimate may be too high."""
SHORTENED = 32
"""Examples to which ``raysim plan`` may cut a batch that is meant for another machine."""


def require_memory_for_checks(outputs: int, size: Size) -> None:
    """Refuse a large network if its checks alone would pass the memory: a job would be killed without a reason."""
    if size.nbytes >= mmap_tensor_pool.LARGE:
        checks = LIBRARIES + PROCESS + 4.0 * size.trained * CHECKS
        needed = max(size.nbytes, checks / ERROR if 4 * size.trained >= mmap_tensor_pool.LARGE else 0)
        advice = "Use a smaller network, or more memory."
        memory_estimate.require_enough_memory(
            f"This run, with {outputs:,} outputs and {size.parameters:,} parameters,", needed, advice
        )


def require_memory_for_window(dataset: Dataset) -> None:
    """Refuse windows so long that the logits of one pass the memory."""
    if not isinstance(dataset.loss, CrossEntropy) or dataset.y_train.ndim < 2:
        return
    advice = "Use a smaller length."
    scores = memory_estimate.output_bytes_per_example(dataset)
    what = f"The logits of {_format_example_count(dataset, 1)}, with {dataset.outputs:,} classes,"
    memory_estimate.require_enough_memory(what, 2.0 * scores, advice)  # with their logarithms


def require_memory_for_test_windows(model: Model, module: nn.Module, dataset: Dataset) -> None:
    """Refuse long windows if the network is checked on several whole ones, and these pass the memory."""
    if not isinstance(dataset.loss, CrossEntropy) or getattr(module, "takes_any_length", False):
        return
    each = max(
        memory_estimate.output_bytes_per_example(dataset), 3 * 4 * _count_attention_scores(model, dataset)
    )  # also masked, and as shares
    if each >= mmap_tensor_pool.LARGE:
        number = len(sample_check_examples(dataset)[0])
        what = f"Checking the network on {_format_example_count(dataset, number)}"
        memory_estimate.require_enough_memory(what, float(number) * each, "Use a smaller length.")


def _count_attention_scores(model: Any, dataset: Dataset) -> int:
    """Return the attention scores that a block writes out for one window. No layer's output shows them."""
    return (
        model.heads * dataset.x_train.shape[1] ** 2 if get_component_trait(model, "stores_attention") else 0
    )


def largest_batch(local: Local, sizes_N: np.ndarray) -> int:
    """Return the most examples that a client passes through the network at once."""
    largest = int(sizes_N.max())
    return min(largest, local.batch_size or largest)


def estimate_step_bytes(activations: float, dataset: Dataset, batch: int) -> float:
    """Return the bytes of a step's logits, their logarithms and gradients, and so many activations for each example."""
    return batch * (4 * activations + 3 * memory_estimate.output_bytes_per_example(dataset))


def minimum_step_bytes(model: Any, module: nn.Module, dataset: Dataset, local: Local, batch: int) -> float:
    """Return bytes that a step is sure to take: half of the estimate, with the activations that are sure to be kept."""
    if (
        not _has_large_logits(dataset, local, batch) or local.batch_size is None
    ):  # full gradients come in pieces
        return 0.0
    activations = 0
    windows = dataset.y_train.ndim == 2 and dataset.x_train.shape == dataset.y_train.shape
    windows = windows and dataset.x_train.dtype.kind in "iu"
    # Users' networks, and frozen layers, may free theirs. A network that fails here is refused by its checks.
    if windows and not has_user_network(model) and all(p.requires_grad for p in module.parameters()):
        gates = sum(4 * m.hidden_size * m.num_layers for m in module.modules() if isinstance(m, nn.LSTM))
        token = torch.zeros(1, 1, dtype=torch.int64)
        with suppress(RuntimeError, TypeError), torch.no_grad(), torch_generator.seeded(streams.key("size")):
            activations = dataset.y_train.shape[1] * (
                gates + count_activations(module, lambda: module(token))
            )
    attention = (
        model.layers * _count_attention_scores(model, dataset)
        if get_component_trait(model, "stores_attention")
        else 0
    )
    return estimate_step_bytes(activations, dataset, batch) / 2 + 4.0 * batch * attention


def require_memory_for_step(needed: float, dataset: Dataset, batch: int) -> None:
    """Refuse a step on so many examples if this machine has fewer bytes than it needs."""
    memory_estimate.require_enough_memory(
        f"A step on {_format_example_count(dataset, batch)}", needed, _memory_saving_advice(batch)
    )


def warn_if_step_exceeds_memory(network: NetworkFunction, dataset: Dataset, local: Local, batch: int) -> None:
    """Warn if the estimate for a step passes this machine's memory."""
    needed = (
        estimate_step_bytes(network.activations(), dataset, batch)
        if _has_large_logits(dataset, local, batch)
        else 0
    )
    if needed > memory_estimate.physical():
        warnings.warn(
            f"A step on {_format_example_count(dataset, batch)} may need about {needed / 1e9:,.1f} GB of memory, and "
            f"{memory_estimate.memory_limit_source()} has {memory_estimate.physical() / 1e9:.1f} GB. "
            f"{_memory_saving_advice(batch)}",
            PerformanceWarning,
            stacklevel=2,
        )


def _has_large_logits(dataset: Dataset, local: Local, batch: int) -> bool:
    """Return whether a step has many logits at once. DP-SGD computes in pieces, and so may a user's function."""
    whole = isinstance(dataset.loss, CrossEntropy) and not local.privacy and not local.train
    return whole and batch * memory_estimate.output_bytes_per_example(dataset) >= mmap_tensor_pool.LARGE


def _memory_saving_advice(batch: int) -> str:
    if batch == 1:
        return "Use a smaller length or network."
    return "Use a smaller Local.batch_size; Local.accumulate makes one step of several batches."


def _format_example_count(dataset: Dataset, number: int) -> str:
    plural = "" if number == 1 else "s"
    if dataset.y_train.ndim == 2:
        return f"{number:,} window{plural} of {dataset.y_train.shape[1]:,} tokens"
    return f"{number:,} example{plural}"
