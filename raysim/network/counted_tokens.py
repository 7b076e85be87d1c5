"""Finds how a network that computes its own loss (``ModelLoss``) averages over labels of which some are -100."""

from __future__ import annotations

import numpy as np
import torch
from torch import Tensor

from raysim.core.interfaces import Dataset
from raysim.core.losses import HIDDEN
from raysim.network.function import NetworkFunction, selected, trial_parameters
from raysim.network.packed_inputs import columns
from raysim.network.tensors import as_tensor

LOOKED_AT = 64
"""Examples that are searched for -100, of data that are read when they are needed."""


@torch.no_grad()
def counted_labels(network: NetworkFunction, dataset: Dataset) -> tuple[int, ...]:
    """Return ``NetworkFacts.labels``, from the network's losses of one example with few labels and with all."""
    if not dataset.loss.of_network:
        return ()
    at, x = columns(dataset.inputs)[vars(dataset.loss)["labels"]], dataset.x_train
    x = x if isinstance(x, np.ndarray) else x[:LOOKED_AT]
    if at.stop - at.start < 2 or not (x[:, at] == HIDDEN).any():
        return ()
    whole_1 = as_tensor(x[:1]).clone()
    whole_1[:, at].clamp_(min=0)
    without_first_1, second_1 = whole_1.clone(), whole_1.clone()
    without_first_1[:, at.start] = HIDDEN
    second_1[:, at] = HIDDEN
    second_1[:, at.start + 1] = 1
    network.train(False)
    with network.parameters.at(network.named(trial_parameters(network))) as state:

        def loss(*examples: Tensor) -> float:
            return float(selected(network.returned(state, torch.cat(examples), None), network.facts.output))

        try:
            whole, second, both = loss(whole_1), loss(second_1), loss(whole_1, second_1)
            first = at.start + (loss(without_first_1) == whole)  # a network that shifts its labels skips one
        except Exception:  # it may be written for single examples
            return ()
    tokens = at.stop - first
    by_token, by_example = (tokens * whole + second) / (tokens + 1), (whole + second) / 2
    return (first, at.stop) if abs(both - by_token) < abs(both - by_example) else ()
