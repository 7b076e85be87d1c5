"""Users' own networks as models."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import BeforeValidator
from torch import nn

from raysim._core.callable_components import Called, wrap_callable_no_arguments
from raysim._core.common.ownership import is_built_in
from raysim._core.interfaces import Dataset, Model
from raysim._core.plugin import ConfigError, Opaque, Plugin, shown


@dataclass(frozen=True)
class Custom(Model):
    """Any ``nn.Module``: the network, or a function or class that creates it when called without arguments.

    Every run starts from the weights of a given network, whatever the seed. A function or class finds the global random
    generators seeded. As in PyTorch, hooks on gradients are called, and steps skip parameters that get no gradient.

    A network that changes buffers or parameters in ``forward``, draws from other generators than torch's, mixes the
    examples of a batch, or is not in float32 trains in the backend "own". The global model then gets the mean of the
    clients' buffers, and other generators are seeded for each client and step. ``train()`` and ``eval()`` are called
    after the weights are loaded. A block in evaluation mode whose weights are trained leaves that mode, unless your
    ``train()`` method or training function keeps it there. Changes that ``forward`` makes to parameters are kept.

    Paper: none. Your own network.

    Args:
        factory: creates a network with outputs that fit the data's loss, or is such a network. It is copied, never
            changed. In YAML it is an import path, ``package.module:function``.
        output: selects logits or predictions if the network returns several things: a key, an attribute or a position.
            None takes the only tensor, the one called ``logits``, or the one that fits the targets.
    """

    factory: Annotated[Callable[..., Any], Opaque]
    output: str | int | None = None

    def build(self, data: Dataset) -> nn.Module:
        """Call the factory, or return the given network."""
        net = self.factory if isinstance(self.factory, nn.Module) else self.factory()
        if not isinstance(net, nn.Module):
            raise ConfigError(
                f"Custom.factory must return an nn.Module, got {shown(net)}. End the function with 'return net'."
            )
        return net


class OwnNetwork(Called, Model):
    """Base class of models that call a user's class or function, whose parameters become the fields."""

    def build(self, data: Dataset) -> nn.Module:
        """Create the network."""
        net = self.call()
        if not isinstance(net, nn.Module):
            raise ConfigError(
                f"{type(self).__name__} is used as a model and must return an nn.Module, got {shown(net)}."
            )
        return net


def as_model(value: Any) -> Any:
    """Convert a network, its class, or a function that creates it to a model; return others unchanged."""
    if isinstance(value, nn.Module):
        return Custom(value)
    if inspect.isfunction(value) or (isinstance(value, type) and issubclass(value, nn.Module)):
        return wrap_callable_no_arguments(value, OwnNetwork)
    return Custom(value) if isinstance(value, functools.partial) else value


def has_user_network(part: Plugin) -> bool:
    """Return whether a model has a network that raysim did not write. The tests hold raysim's own to PyTorch."""
    if isinstance(part, (Custom, Called)) or not is_built_in(type(part)):
        return True
    fields = (value if isinstance(value, tuple) else (value,) for value in vars(part).values())
    return any(has_user_network(inner) for field in fields for inner in field if isinstance(inner, Plugin))


AnyModel = Annotated[Model, BeforeValidator(as_model)]
"""A model as a field: a plug-in, or anything that ``as_model`` converts."""
