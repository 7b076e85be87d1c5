"""Pickle layers with parametrisations, such as weight norm, for other processes.

torch refuses to, since it makes a class for each such layer. The receiver makes that class again.
"""

from __future__ import annotations

from typing import Any

from torch import nn
from torch.nn.utils import parametrize

from raysim._core.machine import torch_internals


def is_parametrized_layer(value: Any) -> bool:
    """Return whether a value is a layer with a parametrisation."""
    if not isinstance(value, nn.Module):
        return False
    return type(value).__name__.startswith("Parametrized") and parametrize.is_parametrized(value)


def has_parametrized_layer(value: Any) -> bool:
    """Return whether a value is a network with such a layer."""
    return isinstance(value, nn.Module) and any(map(is_parametrized_layer, value.modules()))


def pickle_parametrized_layer(layer: Any) -> tuple[Any, ...]:
    """Tell ``pickle`` how to rebuild a layer with parametrisations, as ``__reduce__`` would."""
    kind: Any = parametrize.type_before_parametrizations(layer)
    return _new_parametrized_layer, (kind, list(layer.parametrizations)), kind.__getstate__(layer)


def _new_parametrized_layer(kind: type[nn.Module], names: list[str]) -> nn.Module:
    # The public register_parametrization would compute the stored tensors anew, and change their last bits.
    layer = kind.__new__(kind)
    torch_internals.inject_class(layer)
    for name in names:
        torch_internals.inject_property(layer, name)
    return layer
