"""The examples of ``Simulation.public``, as rules read them."""

from __future__ import annotations

from typing import NamedTuple

import torch
from torch import Tensor

from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError

NO_PUBLIC = "{} needs public data. Set Simulation.public, for example to Public(share=0.1)."


class PublicExamples(NamedTuple):
    """The examples that the server and all clients have. They must not be written to.

    Args:
        x: inputs, [N, ...].
        y: labels or targets, [N, ...]; None if they have none.
    """

    x: Tensor
    y: Tensor | None


def public_examples(dataset: Dataset | None, device: torch.device | str = "cpu") -> PublicExamples:
    """Return a data set's public examples on a device; ConfigError if it has none."""
    if dataset is None or dataset.x_public is None:
        raise ConfigError(NO_PUBLIC.format("This rule"))
    y_N = None if dataset.y_public is None else as_tensor(dataset.y_public, device)
    return PublicExamples(as_tensor(dataset.x_public, device), y_N)
