"""Checks that an experiment can update the running statistics of its network."""

from __future__ import annotations

import warnings
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING

import numpy as np
import torch

from raysim._clients.client_blocks import Shards
from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._core import streams
from raysim._core.interfaces import Dataset
from raysim._core.local_training_settings import Local, cut_to_multiple
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import PrivacyWarning, TrainingWarning

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation


def check_running_stats_support(
    sim: Simulation, network: NetworkFunction, dataset: Dataset, shards: Shards, shared: int
) -> None:
    """Refuse rules that would spoil running statistics, and warn about other settings that affect them.

    Args:
        sim: the experiment.
        network: the experiment's network.
        dataset: the experiment's data.
        shards: each client's examples.
        shared: number of the network's statistics that clients share.

    Raises:
        ConfigError: the rule does not average its clients' models.
    """
    if not network.statistics:
        return
    rule, names = type(sim.rule).__name__, network.running.names
    sent = [name for name in network.averaged if not any(fnmatchcase(name, pattern) for pattern in sim.keep)]
    if sent and not sim.rule.averages:
        raise ConfigError(
            f"Local training changes the model's '{sent[0]}' without a gradient, so the server needs its mean over "
            f"clients, but {rule} does not average its clients' models. Use Averaging or a similar rule, or make it a "
            "trainable nn.Parameter."
        )
    if shared and not sim.rule.averages:
        raise ConfigError(
            f"The model's layer '{names[0]}' normalises by running statistics during evaluation, which are means over "
            f"clients, but {rule} does not average its clients' models, so these statistics would be wrong. Use "
            "Averaging or a similar rule, nn.GroupNorm instead of batch normalisation, or .eval() on such layers."
        )
    private = [type(t).__name__ for t in sim.uplink if t.covers]
    if sent and private:
        warnings.warn(
            f"{private[0]} also clips and adds noise to the model's '{sent[0]}', which local training changes. Name it "
            "in Simulation.keep to leave it with each client.",
            PrivacyWarning,
            stacklevel=3,
        )
    elif shared and private:
        warnings.warn(
            f"{private[0]} also clips and adds noise to the running statistics of the model's layer '{names[0]}', "
            "which evaluation uses. Use nn.GroupNorm instead of batch normalisation, or "
            "Simulation.keep=['*.running_*'], so that each client keeps its own and the server has none.",
            PrivacyWarning,
            stacklevel=3,
        )
    alone_N = _has_batch_of_one(sim.local, shards)
    if alone_N.any() and not sim.local.is_own and (alone := _single_value_norm_layers(network, dataset)):
        warnings.warn(
            f"{int(np.count_nonzero(alone_N))} of {shards.number} clients have a batch of one example, in which "
            f"the layer '{alone[0]}' sees one value per channel and normalises it to zero. Such steps learn "
            "little. Set Local.drop_last, or try another Local.batch_size.",
            TrainingWarning,
            stacklevel=3,
        )


def _has_batch_of_one(local: Local, shards: Shards) -> np.ndarray:
    """Return which clients meet a batch with a single example, bool [N]."""
    sizes_N = shards.sizes_N
    size = local.batch_size
    if size is None:
        return sizes_N == 1
    each = size * local.accumulate
    if local.fills_batches(shards.is_shared):
        sizes_N = np.minimum(sizes_N, each)
    elif local.drop_last:
        sizes_N = cut_to_multiple(sizes_N, size)
    ends_epoch_N = local.keeps_place | (local.steps_of(sizes_N) * each >= sizes_N)
    return (sizes_N % size == 1) & ends_epoch_N | (size == 1)


@torch.no_grad()
def _single_value_norm_layers(network: NetworkFunction, dataset: Dataset) -> list[str]:
    """Return the layers that get a single value per channel when a batch has one example."""
    network.train(True)
    state, key = network.unflatten_parameters(network.initial()), streams.key(0, "alone")
    network.outputs(state, as_tensor(dataset.x_train[:1].copy()), key)
    return list(network.running.alone)
