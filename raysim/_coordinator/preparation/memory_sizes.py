"""The estimate of an experiment's memory: the sizes of its parts, of a local step, and of a run at its peak.

``memory_checks.py`` compares it with this machine. ``raysim doctor``, ``raysim plan`` and the stacks of sweeps multiply
the sizes by their own placement, and ``raysim plan`` replaces those that it measures. ``raysim bench large`` prints the
estimated peak beside the measured one.
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import torch
from torch import nn

from raysim._clients.client_blocks import number_of_blocks
from raysim._clients.client_kinds import Kinds
from raysim._clients.datasets.evaluation_sets import evaluation_chunk_size
from raysim._clients.datasets.file_array import FileArray
from raysim._clients.hardware import memory_estimate
from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.functional_call import NetworkFunction, count_activations
from raysim._clients.rows.personal_layers import make_row_layout
from raysim._clients.worker import WorkerSetup
from raysim._core import streams
from raysim._core.interfaces import Dataset
from raysim._core.local_training_settings import Local
from raysim._core.losses import CrossEntropy
from raysim._core.machine import mmap_tensor_pool
from raysim._core.optimizer_calls import state_size_per_client
from raysim._core.optimizer_interface import Optimizer
from raysim._core.traits import get_component_trait
from raysim._exchange.experiment_protocol import Experiment
from raysim._exchange.rule import Rule
from raysim._experiment.simulation import Simulation
from raysim.models.custom import has_user_network

# Measured bytes:
LIBRARIES = 0.4e9  # their code, once for all processes
PROCESS = 0.42e9  # Python with torch
RAY = 0.6e9  # Ray's own processes, and the user's, which only watches

CHECKS = 8
"""Vectors that the checks of a network take before the run, with its copies."""


@dataclass(frozen=True)
class ByteSizes:
    """Bytes that the parts of an experiment take, wherever they are placed. Activations are left out.

    Args:
        model: one row of parameters.
        training_client: what a client takes only while it trains: its row, gradients and optimiser state.
        kept_client: what a client is known to keep from round to round, such as the state under ``keep_state``.
        maybe_kept: what its rule and transforms may keep besides. This is an upper bound, so it refuses no run.
        server: the global model and state.
        server_step: what the server's step takes besides.
        data: examples in memory, without those that stay on disk.
        frozen: parameters that are not trained, which all clients of a process share.
    """

    model: float
    training_client: float
    kept_client: float = 0.0
    maybe_kept: float = 0.0
    server: float = 0.0
    server_step: float = 0.0
    data: float = 0.0
    frozen: float = 0.0

    def adjusted_for_client_kinds(self, kinds: Kinds) -> ByteSizes:
        """Return the sizes for clients with parts of the model: the mean one keeps rows, and each kind has buffers."""
        share_G = [len(kind.columns_K) / kinds.P for kind in kinds]
        mean = float(kinds.clients_G @ share_G) / len(kinds.kind_N)
        return replace(
            self,
            training_client=self.training_client * sum(share_G),
            kept_client=self.kept_client * mean,
            maybe_kept=self.maybe_kept * mean,
        )


def estimate_byte_sizes(experiment: Experiment, network: NetworkFunction, dataset: Dataset) -> ByteSizes:
    """Count the sizes of an experiment with this network and data."""
    local = experiment.local
    model = 4.0 * network.P
    state = 4.0 * state_size_per_client(local.optimizer, network.initial())
    gradients = 2 if local.accumulate > 1 else 1  # that of a batch, and the sum over a step
    server_rows, step_rows = _count_server_vectors(
        experiment.rule, make_row_layout(network, experiment.keep).P
    )
    return ByteSizes(
        model=model,
        training_client=model * (1 + gradients) + (0.0 if local.keep_state else state),
        kept_client=state if local.keep_state else 0.0,
        maybe_kept=model * (experiment.rule.kept_rows + len(experiment.uplink)),
        server=model * server_rows,
        server_step=model * step_rows,
        data=_dataset_bytes_in_memory(dataset),
        frozen=sum(p.nbytes for name, p in network.module.named_parameters() if name not in network.names),
    )


def _count_server_vectors(rule: Rule, P: int) -> tuple[float, float]:
    """Return the rows that the server keeps, and those that its step takes besides."""
    optimizer = getattr(rule, "server", ...)
    if optimizer is None:
        return 1, 2
    if not isinstance(optimizer, Optimizer):  # other rules are taken to keep a momentum
        return 2, 3
    state_rows = state_size_per_client(optimizer, mmap_tensor_pool.zeros(torch.empty(0), (P,))) / P
    return 1 + state_rows, 3 + state_rows


def _dataset_bytes_in_memory(dataset: Dataset) -> int:
    arrays = [dataset.x_train, dataset.y_train, dataset.x_test, dataset.y_test]
    arrays += [test_set.x for test_set in dataset.test_sets.values()]
    arrays += [fields["x_train"] for fields in dataset.from_round.values() if "x_train" in fields]
    arrays += [array for array in (dataset.x_public, dataset.y_public) if array is not None]
    return sum(array.nbytes for array in arrays if not isinstance(array, FileArray))


def estimate_step_bytes(activations: float, dataset: Dataset, batch: int) -> float:
    """Return the bytes of a step's logits, their logarithms and gradients, and so many activations for each example."""
    return batch * (4 * activations + 3 * memory_estimate.output_bytes_per_example(dataset))


def minimum_step_bytes(model: Any, module: nn.Module, dataset: Dataset, local: Local, batch: int) -> float:
    """Return bytes that a step is sure to take: half of the estimate, with the activations that are sure to be kept."""
    if (
        not has_large_logits(dataset, local, batch) or local.batch_size is None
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
        model.layers * count_attention_scores(model, dataset)
        if get_component_trait(model, "stores_attention")
        else 0
    )
    return estimate_step_bytes(activations, dataset, batch) / 2 + 4.0 * batch * attention


def count_attention_scores(model: Any, dataset: Dataset) -> int:
    """Return the attention scores that a block writes out for one window. No layer's output shows them."""
    return (
        model.heads * dataset.x_train.shape[1] ** 2 if get_component_trait(model, "stores_attention") else 0
    )


def has_large_logits(dataset: Dataset, local: Local, batch: int) -> bool:
    """Return whether a step has many logits at once. DP-SGD computes in pieces, and so may a user's function."""
    whole = isinstance(dataset.loss, CrossEntropy) and not local.privacy and not local.train
    return whole and batch * memory_estimate.output_bytes_per_example(dataset) >= mmap_tensor_pool.LARGE


class PeakMemory(NamedTuple):
    """Bytes at the peak of a run, in all its processes on this machine.

    Args:
        counted: processes, data and vectors.
        guessed: activations, and what the clients' rule and transforms keep.
    """

    counted: float
    guessed: float


def estimate_peak_memory(
    sim: Simulation, setup: WorkerSetup, network: NetworkFunction, sizes: ByteSizes, block: int, near: int
) -> PeakMemory:
    """Estimate the memory of a run on CPUs, with ``block`` clients at once and ``near`` actors on this machine."""
    actors = sim.placement.actors
    workers = near if actors else 1
    clients = workers * max(1, setup.visitors)
    blocks = number_of_blocks(sim.cohort_size(setup.shards.number), block)
    busy_workers = min(workers, blocks)

    sums = math.ceil(blocks / max(1, actors)).bit_length() - 1  # that wait in the ``SummationTree``
    # A row that is alone and is sent unchanged becomes its block's sum.
    if block > 1 or sim.uplink:
        sums += 1
    training = busy_workers * (block * sizes.training_client + sums * sizes.model)

    fixed = LIBRARIES + PROCESS + sizes.data + sizes.frozen
    if actors:
        # Ray's object store has the data, the module, the model and the answers.
        fixed += RAY + near * PROCESS + sizes.data + sizes.frozen
        working = training + sizes.server_step + (2 + busy_workers) * sizes.model
    else:
        # The server's step reuses the vectors of training, but for the gradient.
        working = max(training, sizes.model + sizes.server_step)
    rounds = sizes.model + sizes.server + clients * sizes.kept_client + working  # with the module
    checks = CHECKS * sizes.model + sizes.frozen
    activations = _activation_bytes(
        network, setup.dataset, memory_estimate.largest_batch(sim.local, setup.shards.sizes_N)
    )
    return PeakMemory(
        counted=fixed + max(rounds, checks),
        guessed=clients * sizes.maybe_kept + busy_workers * activations,
    )


def _activation_bytes(network: NetworkFunction, data: Dataset, batch: int) -> float:
    """Return the bytes of a step's activations, or of the outputs in an evaluation if these are more."""
    outputs = memory_estimate.output_bytes_per_example(data)
    step = estimate_step_bytes(network.activations(), data, batch)
    return max(step, 2 * outputs * min(len(data.x_test), evaluation_chunk_size(data)))
