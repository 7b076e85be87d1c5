"""Pickles the user's networks, data sets and code for other processes, where cloudpickle alone would go wrong."""

from __future__ import annotations

import contextlib
import importlib
import pickle
import pkgutil
import sys
from collections.abc import Callable
from dataclasses import MISSING
from types import ModuleType
from typing import Any

import ray
import ray.cloudpickle
import torch
from torch import Tensor

from raysim._actors.snapshot.variable_paths import Place
from raysim._clients.neural_network import gradient_hooks, pickle_parametrized_layers
from raysim._core.user_code import traversal


def _reduce_module(module: ModuleType) -> tuple[Any, ...]:
    return importlib.import_module, (module.__name__,)


# torch would drop the hooks on parameters' gradients. Parameters without any are pickled as before.
ray.cloudpickle.CloudPickler.dispatch_table[torch.nn.Parameter] = gradient_hooks.pickle_parameter_with_hooks  # type: ignore[index]
# Many modules of torch.backends are of their own classes, which cloudpickle does not know as modules.
for _name, _module in list(sys.modules.items()):
    if _name.startswith("torch.backends") and type(_module) is not ModuleType:
        ray.cloudpickle.CloudPickler.dispatch_table[type(_module)] = _reduce_module  # type: ignore[index]


class Pickler(ray.cloudpickle.CloudPickler):
    """Pickles the user's objects into a file.

    Args:
        file: gets the pickle.
        apart: tensors that travel beside it.
        find_place: returns where the receiver has an object in its modules, if it does.
        buffer_callback: as for ``pickle.Pickler``.
    """

    def __init__(
        self,
        file: Any,
        apart: dict[tuple[Any, ...], Tensor],
        find_place: Callable[[Any], Place | None] | None = None,
        buffer_callback: Callable[[pickle.PickleBuffer], object] | None = None,
    ) -> None:
        super().__init__(file, pickle.HIGHEST_PROTOCOL, buffer_callback)
        self.find_place = find_place
        self.apart = apart
        self.storages: dict[tuple[int, torch.dtype], Tensor] = {}

    def reducer_override(self, obj: Any) -> Any:
        """Pickle the memory of slices once. Torch would pickle all of it again with each slice."""
        bare = type(obj) is Tensor and not obj.requires_grad and not vars(obj) and obj.layout == torch.strided
        if bare and obj.is_cpu and not (obj.is_quantized or obj.is_nested or obj.is_conj() or obj.is_neg()):
            storage = obj.untyped_storage()
            if storage.nbytes() > obj.nbytes:
                key = storage.data_ptr(), obj.dtype
                if key not in self.storages:
                    self.storages[key] = obj.as_strided((storage.nbytes() // obj.itemsize,), (1,), 0)
                return _rebuild_tensor_view, (
                    self.storages[key],
                    tuple(obj.shape),
                    obj.stride(),
                    obj.storage_offset(),
                )
        if obj is MISSING:  # in the fields of a script's dataclass, where a copy would count as a default
            return pkgutil.resolve_name, ("dataclasses:MISSING",)
        if pickle_parametrized_layers.is_parametrized_layer(obj):
            return pickle_parametrized_layers.pickle_parametrized_layer(obj)
        reduced = super().reducer_override(obj)
        if reduced is not NotImplemented and traversal.is_user_function(obj):
            _add_script_variables(obj, reduced[2][1]["__globals__"])
        return reduced

    def persistent_id(self, obj: Any) -> Any:
        """Name what travels apart. A parameter is pickled around a bare tensor, and keeps its hooks."""
        if self.find_place and (place := self.find_place(obj)):
            return list(place)
        bare = type(obj) is Tensor and not obj.requires_grad and not vars(obj) and is_plain_tensor(obj)
        return tensor_identity_key(obj) if bare and tensor_identity_key(obj) in self.apart else None


def _add_script_variables(function: Any, sent: dict[str, Any]) -> None:
    """Add what a script's function may read through ``globals()`` or ``eval``, which cloudpickle would leave out."""
    for each in traversal.reachable_globals(function, may_import=False):
        if each.space is function.__globals__ and each.name in each.space and each.name not in sent:
            with contextlib.suppress(Exception):  # the code that needs the variable reports it
                ray.cloudpickle.dumps(each.value)
                sent[each.name] = each.value


def _rebuild_tensor_view(
    whole: Tensor, shape: tuple[int, ...], stride: tuple[int, ...], offset: int
) -> Tensor:
    return whole.as_strided(shape, stride, whole.storage_offset() + offset)


def is_plain_tensor(t: Tensor) -> bool:
    """Return whether a tensor can travel as an array of bytes."""
    dense = type(t) in (Tensor, torch.nn.Parameter) and t.layout == torch.strided and not t.is_quantized
    return dense and t.is_cpu and t.is_contiguous() and t.numel() > 1 and not (t.is_conj() or t.is_neg())


def tensor_identity_key(t: Tensor) -> tuple[Any, ...]:
    """Return a key that all views of the same numbers share."""
    return t.data_ptr(), t.dtype, tuple(t.shape), t.stride()
