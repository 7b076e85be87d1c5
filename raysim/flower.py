"""Train with a client that was written for Flower. Nothing of Flower is imported."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch import nn

from raysim.core.plugin import ConfigError, shown

__all__ = ["fit"]


def fit(client: Any, model: nn.Module, config: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Call ``fit`` of a Flower ``NumPyClient`` with a model's weights, and load the weights that it returns.

    Use it in a training function::

        def train(model, loader, client):
            return rs.flower.fit(MyClient(model, loader), model, {"server_round": client.round + 1})

    Weights are NumPy arrays in the order of the model's ``state_dict``. The number of examples that ``fit`` returns is
    not used: a client's weight is the size of its data set.

    Args:
        client: has a method ``fit(parameters, config)`` that returns (parameters, examples, metrics).
        model: the model that the training function received.
        config: what Flower's ``on_fit_config_fn`` would return.

    Returns:
        The client's metrics.

    Raises:
        ConfigError: it is no such client, or returns other arrays than it received.
    """
    client = getattr(client, "numpy_client", client)  # after to_client()
    if not callable(getattr(client, "fit", None)) or isinstance(client, type):
        raise ConfigError(f"flower.fit needs a NumPyClient object with a method fit, got {shown(client)}.")
    name, state = f"{type(client).__name__}.fit", model.state_dict()
    returned = client.fit([t.detach().cpu().numpy().copy() for t in state.values()], dict(config or {}))
    if not isinstance(returned, (tuple, list)) or len(returned) != 3:
        raise ConfigError(f"{name} must return (parameters, examples, metrics), got {shown(returned)}.")
    arrays, _, metrics = returned
    if [np.shape(array) for array in arrays] != [tuple(t.shape) for t in state.values()]:
        raise ConfigError(
            f"{name} returns {len(arrays)} arrays, which are not the {len(state)} of the model's state_dict in their "
            "order and shapes. Return all of them; to leave layers with the clients, name them in Simulation.keep."
        )
    model.load_state_dict({key: torch.as_tensor(np.array(a)) for key, a in zip(state, arrays, strict=True)})
    return dict(metrics or {})
