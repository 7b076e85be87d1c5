"""Copies of a network that holds only layers, tensors and constants, several times as fast as ``deepcopy``."""

from __future__ import annotations

import functools
import types
from collections import OrderedDict
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor, nn

from raysim._clients.neural_network.copy_network import copy_sharing_parameters, shareable_parameters
from raysim._clients.neural_network.gradient_hooks import parameter_hooks

_CONSTANTS = (type(None), bool, int, float, str, torch.dtype, torch.device, type, types.BuiltinFunctionType)
_TABLES = ("_parameters", "_buffers", "_modules")
_COPYING = ("__deepcopy__", "__reduce__", "__reduce_ex__", "__getstate__", "__new__", "__slots__")


def make_module_copier(module: nn.Module) -> Callable[[], nn.Module]:
    """Return a function that makes what ``deep_copy`` does with ``share_frozen``. The module must not change."""
    layers = list(module.modules())
    tensors = [*module.parameters(), *module.buffers()]
    values = [value for layer in layers for value in vars(layer).values() if not _is_constant(value)]
    plain = all(map(_is_plain_layer, layers)) and all(map(_is_plain_tensor, tensors))
    shared = shareable_parameters(module)
    if (
        not plain
        or len(shared) < sum(not p.requires_grad for p in module.parameters())
        or _has_duplicates([id(value) for value in values])
        or _has_duplicates([b.untyped_storage().data_ptr() for b in module.buffers()])
    ):
        return functools.partial(copy_sharing_parameters, module, shared)
    containers = [
        [name for name, value in vars(layer).items() if not _is_constant(value)] for layer in layers
    ]

    def copy() -> nn.Module:
        new: dict[int, Any] = {id(None): None}
        for tensor in tensors:
            new[id(tensor)] = _copy_tensor(tensor)
        for layer in layers:
            new[id(layer)] = object.__new__(type(layer))
        for layer, names in zip(layers, containers, strict=True):
            state = vars(new[id(layer)])
            state.update(vars(layer))
            for name in names:
                state[name] = state[name].copy()
            for table in _TABLES:
                for name, value in state[table].items():
                    state[table][name] = new[id(value)]
        return new[id(module)]

    return copy


def _copy_tensor(tensor: Tensor) -> Tensor:
    if not isinstance(tensor, nn.Parameter):
        return tensor.clone()
    return nn.Parameter(tensor.data.clone() if tensor.requires_grad else tensor.data, tensor.requires_grad)


def _has_duplicates(numbers: list[int]) -> bool:
    return len(set(numbers)) < len(numbers)


def _is_constant(value: Any) -> bool:
    return all(map(_is_constant, value)) if type(value) is tuple else type(value) in _CONSTANTS


def _is_plain_layer(layer: nn.Module) -> bool:
    kind = type(layer)
    if any(getattr(kind, name, None) is not getattr(nn.Module, name, None) for name in _COPYING):
        return False
    # Torch's layers only complete old pickles there, and torch.compile wraps that method.
    if not kind.__setstate__.__module__.startswith(("torch.nn.modules.", "torch._dynamo.mutation_guard")):
        return False
    for name, value in vars(layer).items():
        parts = [value]
        if type(value) in (list, set):
            parts = value
        elif type(value) in (dict, OrderedDict):
            parts = value.items()
        if name not in _TABLES and not all(map(_is_constant, parts)):
            return False
    return True


def _is_plain_tensor(tensor: Tensor) -> bool:
    if tensor.layout != torch.strided or vars(tensor):
        return False
    if type(tensor) is nn.Parameter:
        return not any(parameter_hooks(tensor))
    return type(tensor) is Tensor and not tensor.requires_grad
