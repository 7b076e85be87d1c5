"""The memory of a client, the server and the data.

A run (``peak_memory.py``), ``raysim doctor``, ``raysim plan`` and the stacks of sweeps multiply these sizes by their
own placement. ``raysim plan`` replaces those that it measures.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import torch

from raysim._clients.client_kinds import Kinds
from raysim._clients.datasets.file_array import FileArray
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.rows.personal_layers import make_row_layout
from raysim._core.interfaces import Dataset
from raysim._core.machine import mmap_tensor_pool
from raysim._core.optimizer_calls import state_size_per_client
from raysim._core.optimizer_interface import Optimizer
from raysim._exchange.experiment_protocol import Experiment
from raysim._exchange.rule import Rule

# Bytes, measured except for the last:
LIBRARIES = 0.4e9  # their code, once for all processes
PROCESS = 0.42e9  # Python with torch
RAY = 0.6e9  # Ray's own processes, and the user's, which only watches
CUDA_CONTEXT = 0.6e9  # of a GPU's memory in each process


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
