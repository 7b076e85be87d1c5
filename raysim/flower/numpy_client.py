"""Train and evaluate with a ``NumPyClient``. Nothing of Flower is imported."""

from __future__ import annotations

import math
import numbers
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import torch
from torch import nn

from raysim._clients.user_training import pass_counter
from raysim._clients.user_training.return_values import FLOWER_EXAMPLES
from raysim._clients.user_training.returned_weights import load
from raysim._core.plugin import ConfigError, shown


def fit(client: Any, model: nn.Module, config: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Call ``fit`` of a Flower ``NumPyClient`` with a model's weights, and load the weights that it returns.

    Use it in a training function::

        def train(model, loader, client):
            return rs.flower.fit(MyClient(model, loader), model, {"server_round": client.round + 1})

    Weights are NumPy arrays in the order of the model's ``state_dict``. The number of examples that ``fit`` returns is
    the client's weight in a mean over the cohort, as in Flower's ``FedAvg``. If it returns the change of its network in
    place of the weights, that network's weights count. Evaluation, privacy mechanisms and other ways to combine clients
    use the length of the client's data set. What Flower keeps in ``context.state`` goes into ``client.state``.

    Args:
        client: has a method ``fit(parameters, config)`` that returns (parameters, examples, metrics).
        model: the model that the training function received.
        config: what Flower's ``on_fit_config_fn`` would return.

    Returns:
        The client's metrics and its weight, for the training function to return.

    Raises:
        ConfigError: it is no such client, or returns other arrays than it received.
    """
    initial = {key: tensor.clone() for key, tensor in model.state_dict().items()}
    name, (arrays, examples, metrics) = _call(client, "fit", "parameters", model, config)
    if not isinstance(examples, numbers.Real) or not 0 <= float(examples) < math.inf:
        raise ConfigError(f"{name} must return its number of examples second, got {shown(examples)}.")
    state = model.state_dict()
    if [np.shape(array) for array in arrays] != [tuple(t.shape) for t in state.values()]:
        raise ConfigError(
            f"{name} returns {len(arrays)} arrays, which are not the {len(state)} of the model's state_dict in their "
            "order and shapes. Return all of them; to leave layers with the clients, name them in Simulation.keep."
        )
    weights = {key: torch.as_tensor(np.array(a)) for key, a in zip(state, arrays, strict=True)}
    held = getattr(getattr(client, "numpy_client", client), "__dict__", {}).values()
    networks = [
        *pass_counter.current_network_copies(),
        *(part for part in held if isinstance(part, nn.Module)),
    ]
    load(weights, model, initial, networks, name)
    return {**(metrics or {}), FLOWER_EXAMPLES: examples}


def evaluate(client: Any, model: nn.Module, config: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Call ``evaluate`` of a Flower ``NumPyClient`` with a model's weights.

    Use it in an evaluation function::

        def test(model, loader):
            return rs.flower.evaluate(MyClient(model, loader), model)

    The number of examples that it returns is not used: a client's weight is the size of its test data.

    Args:
        client: has a method ``evaluate(parameters, config)`` that returns (loss, examples, metrics).
        model: the model that the evaluation function received.
        config: what Flower's ``on_evaluate_config_fn`` would return.

    Returns:
        The client's metrics, and its loss as "loss"; nothing if it has measured no examples.

    Raises:
        ConfigError: it is no such client.
    """
    _, (loss, examples, metrics) = _call(client, "evaluate", "loss", model, config)
    if examples == 0:  # NumPyClient's own method returns a loss of 0 on no examples
        return {}
    others = {key: value for key, value in (metrics or {}).items() if key != "loss"}
    return {"loss": loss, **others}


def _call(
    client: Any, method: str, first: str, model: nn.Module, config: Mapping[str, Any] | None
) -> tuple[str, Sequence[Any]]:
    """Call a client's method with the model's weights. Return its name, and its three results."""
    client = getattr(client, "numpy_client", client)  # after to_client()
    if hasattr(client, "_registered_funcs"):
        raise ConfigError(f"flower.{method} needs a NumPyClient. Give a ClientApp to flower.simulation.")
    if not callable(getattr(client, method, None)) or isinstance(client, type):
        raise ConfigError(
            f"flower.{method} needs a NumPyClient object with a method {method}, got {shown(client)}."
        )
    name = f"{type(client).__name__}.{method}"
    arrays = [tensor.detach().cpu().numpy().copy() for tensor in model.state_dict().values()]
    returned = getattr(client, method)(arrays, dict(config or {}))
    if not isinstance(returned, (tuple, list)) or len(returned) != 3:
        raise ConfigError(f"{name} must return ({first}, examples, metrics), got {shown(returned)}.")
    return name, returned
