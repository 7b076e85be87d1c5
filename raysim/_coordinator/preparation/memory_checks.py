"""Refuses a network, a step or a run that cannot fit into this machine's memory, and warns of one that may not.

Each is checked as soon as its size is known, and before it takes that memory.
"""

from __future__ import annotations

import functools
import warnings

import torch
from torch import nn

from raysim._clients.client_blocks import Shards
from raysim._clients.hardware import memory_estimate
from raysim._clients.hardware.network_size import Size, check_size_while_building, size_of
from raysim._clients.neural_network.checks.trial_training_step import sample_check_examples
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._coordinator.preparation import memory_sizes
from raysim._coordinator.preparation.choose_device import device_from_placement
from raysim._coordinator.preparation.memory_sizes import CHECKS, LIBRARIES, PROCESS, PeakMemory
from raysim._core.interfaces import Dataset, Model
from raysim._core.local_training_settings import Local
from raysim._core.losses import CrossEntropy
from raysim._core.machine import mmap_tensor_pool
from raysim._core.warning_categories import PerformanceWarning
from raysim._experiment.simulation import Simulation

ERROR = 1.2
"""Factor by which the estimate may be too high."""
SHORTENED = 32
"""Examples to which ``raysim plan`` may cut a batch that is meant for another machine."""


def build_model_within_memory(sim: Simulation, dataset: Dataset, shards: Shards) -> nn.Module:
    """Build the network, unless it or its checks would pass the memory."""
    _require_memory_for_window(dataset)
    require = functools.partial(_require_memory_for_checks, dataset.outputs)
    with check_size_while_building(lambda: sim.model.build(dataset), require):
        given = sim.given_model(dataset)
    require(size_of(given.parameters()))
    _require_memory_for_test_windows(sim.model, given, dataset)
    # The checks may take hours on long windows, so a step that is sure to run here is refused before them.
    batch = memory_estimate.largest_batch(sim.local, shards.sizes_N)
    needed = memory_sizes.minimum_step_bytes(sim.model, given, dataset, sim.local, batch)
    too_large = needed * min(1, SHORTENED / batch) > memory_estimate.physical() and not sim.placement.actors
    if too_large and (device_from_placement(sim.placement) == "cpu" or not torch.cuda.is_available()):
        require_memory_for_step(dataset, batch, needed)
    return given


def require_memory_for_step(dataset: Dataset, batch: int, needed: float) -> None:
    """Refuse a step on so many examples if this machine has fewer bytes than it needs."""
    memory_estimate.require_enough_memory(
        _describe_step(dataset, batch), needed, _memory_saving_advice(batch)
    )


def warn_if_step_exceeds_memory(network: NetworkFunction, dataset: Dataset, local: Local, batch: int) -> None:
    """Warn if the estimate for a step passes this machine's memory."""
    if memory_sizes.has_large_logits(dataset, local, batch):
        likely = memory_sizes.estimate_step_bytes(network.activations(), dataset, batch)
        _warn_if_too_large(f"{_describe_step(dataset, batch)} may", likely, _memory_saving_advice(batch))


def check_peak_memory(needed: PeakMemory, parameters: int) -> int:
    """Return a run's estimate in bytes, with a warning if this machine has less.

    Raises:
        ConfigError: it has too little, even if the estimate is too high.
    """
    what = f"This run, with {parameters:,} parameters,"
    advice = "Use a smaller network, fewer clients that keep state, or actors on several machines."
    memory_estimate.require_enough_memory(what, needed.counted / ERROR, advice)
    _warn_if_too_large(f"{what} will", sum(needed), advice)
    return int(sum(needed))


def _require_memory_for_checks(outputs: int, size: Size) -> None:
    """Refuse a large network if its checks alone would pass the memory: a job would be killed without a reason."""
    if size.nbytes >= mmap_tensor_pool.LARGE:
        checks = LIBRARIES + PROCESS + 4.0 * size.trained * CHECKS
        needed = max(size.nbytes, checks / ERROR if 4 * size.trained >= mmap_tensor_pool.LARGE else 0)
        advice = "Use a smaller network, or more memory."
        memory_estimate.require_enough_memory(
            f"This run, with {outputs:,} outputs and {size.parameters:,} parameters,", needed, advice
        )


def _require_memory_for_window(dataset: Dataset) -> None:
    """Refuse windows so long that the logits of one pass the memory."""
    if not isinstance(dataset.loss, CrossEntropy) or dataset.y_train.ndim < 2:
        return
    advice = "Use a smaller length."
    scores = memory_estimate.output_bytes_per_example(dataset)
    what = f"The logits of {_format_example_count(dataset, 1)}, with {dataset.outputs:,} classes,"
    memory_estimate.require_enough_memory(what, 2.0 * scores, advice)  # with their logarithms


def _require_memory_for_test_windows(model: Model, module: nn.Module, dataset: Dataset) -> None:
    """Refuse long windows if the network is checked on several whole ones, and these pass the memory."""
    if not isinstance(dataset.loss, CrossEntropy) or getattr(module, "takes_any_length", False):
        return
    attention = 3 * 4 * memory_sizes.count_attention_scores(model, dataset)  # also masked, and as shares
    each = max(memory_estimate.output_bytes_per_example(dataset), attention)
    if each >= mmap_tensor_pool.LARGE:
        number = len(sample_check_examples(dataset)[0])
        what = f"Checking the network on {_format_example_count(dataset, number)}"
        memory_estimate.require_enough_memory(what, float(number) * each, "Use a smaller length.")


def _warn_if_too_large(what: str, needed: float, advice: str) -> None:
    if needed > (has := memory_estimate.physical()):
        warnings.warn(
            f"{what} need about {needed / 1e9:,.1f} GB of memory, and {memory_estimate.memory_limit_source()} has "
            f"{has / 1e9:.1f} GB. {advice}",
            PerformanceWarning,
            stacklevel=3,
        )


def _describe_step(dataset: Dataset, batch: int) -> str:
    return f"A step on {_format_example_count(dataset, batch)}"


def _memory_saving_advice(batch: int) -> str:
    if batch == 1:
        return "Use a smaller length or network."
    return "Use a smaller Local.batch_size; Local.accumulate makes one step of several batches."


def _format_example_count(dataset: Dataset, number: int) -> str:
    plural = "" if number == 1 else "s"
    if dataset.y_train.ndim == 2:
        return f"{number:,} window{plural} of {dataset.y_train.shape[1]:,} tokens"
    return f"{number:,} example{plural}"
