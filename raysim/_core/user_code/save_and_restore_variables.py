"""Saves the variables that the user's code can reach, so that a trial of that code leaves no trace in them."""

from __future__ import annotations

import contextlib
import functools
import inspect
import io
import logging
import random
import types
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim._core.user_code import traversal
from raysim._core.user_code.names_in_bytecode import names_referenced_by

MOST_BYTES = 1 << 28
"""Arrays beyond this total are not saved: they are data, which code only reads."""
_OUTSIDE = frozenset(
    """open write_text write_bytes touch mkdir unlink save savez savetxt savefig dump to_csv to_parquet add_scalar wandb
    mlflow requests subprocess system kill raise_signal _exit""".split()  # noqa: SIM905
)
"""Names by which code usually acts outside its process."""
_UNSET = object()


class SavedVariables:
    """The attributes, globals, closures and containers that some parts can reach, as they are now.

    Args:
        parts: the objects.
        with_code: False leaves out what only their classes and functions lead to.

    Attributes:
        functions: the user's functions among them.
        values: all of them but numbers and texts.
        names: the global variables that the functions name, each with the variables of its module.
        lasting: the name of something whose effects cannot be undone, such as "open"; "" if none was found.
    """

    def __init__(self, parts: Any, with_code: bool = True) -> None:
        self._with_code = with_code
        self.functions: list[types.FunctionType] = []
        self.lasting = ""
        self.names: list[tuple[dict[str, Any], str]] = []
        self._undo: list[Callable[[], object]] = []
        self._bytes = 0
        self.values: list[Any] = []
        for _ in traversal.walk_object_graph(parts, self._save_and_list_children):
            pass

    def restore(self) -> None:
        """Give all of them their saved values, in place."""
        for undo in self._undo:
            undo()

    def _register_undo(self, undo: Callable[..., object], *arguments: Any) -> None:
        self._undo.append(functools.partial(undo, *arguments))

    def _save_and_list_children(self, value: Any) -> traversal.Parts:
        """Save a value's own contents, and return the values in it."""
        kind = type(value)
        if not self._with_code and issubclass(
            kind, (type, types.FunctionType, types.MethodType, types.ModuleType)
        ):
            return ()
        self.values.append(value)
        if issubclass(kind, (io.IOBase, Iterator)) or hasattr(kind, "cache_clear"):
            self.lasting = kind.__name__
            return ()
        if issubclass(kind, logging.Logger) or self._save_array_or_rng(value):
            return ()
        for each in traversal.reachable_globals(value):
            self._register_undo(_restore_global, each.space, each.name, each.space.get(each.name, _UNSET))
            self.names.append((each.space, each.name))
        if issubclass(kind, type):
            self._save_class(value)
        elif not issubclass(kind, types.ModuleType):
            self._save_object(value)
        return traversal.direct_references(value)

    def _save_object(self, value: Any) -> None:
        if isinstance(value, (dict, list, set, deque)):
            self._register_undo(
                _restore_container, value, dict(value) if isinstance(value, dict) else list(value)
            )
        if (attributes := traversal.raw_instance_dict(value)) is not None:
            self.values.append(attributes)
            self._register_undo(_restore_container, attributes, dict(attributes))
        if traversal.is_user_class(type(value)) and traversal.slot_descriptors(type(value)):
            self._register_undo(_restore_slots, value, traversal.instance_attributes(value))
        if traversal.is_user_function(value):
            self._save_function(value)

    def _save_array_or_rng(self, value: Any) -> bool:
        """Save an array or a random generator; return False for anything else."""
        if isinstance(value, np.random.Generator):
            self._register_undo(setattr, value.bit_generator, "state", value.bit_generator.state)
        elif isinstance(value, (torch.Generator, np.random.RandomState)):
            self._register_undo(value.set_state, value.get_state())
        elif type(value) is random.Random:
            self._register_undo(value.setstate, value.getstate())
        elif isinstance(value, Tensor):
            if value.layout == torch.strided and self._try_reserve_bytes(value.nbytes):
                self._register_undo(_restore_tensor, value, value.detach().clone())
        elif isinstance(value, np.ndarray):
            if type(value) is np.ndarray and value.flags.writeable and self._try_reserve_bytes(value.nbytes):
                self._register_undo(_restore_array, value, value.copy())
        else:
            return False
        return True

    def _try_reserve_bytes(self, size: int) -> bool:
        if self._bytes + size > MOST_BYTES:
            return False
        self._bytes += size
        return True

    def _save_class(self, cls: type) -> None:
        if traversal.is_user_class(cls):
            self._register_undo(_restore_class, cls, _class_attributes(cls))

    def _save_function(self, function: types.FunctionType) -> None:
        self.functions.append(function)
        self.lasting = min(names_referenced_by(function.__code__).names & _OUTSIDE, default=self.lasting)
        for cell in function.__closure__ or ():
            with contextlib.suppress(ValueError):  # a variable without a value yet
                self._register_undo(setattr, cell, "cell_contents", cell.cell_contents)


def _restore_slots(value: Any, saved: dict[str, Any]) -> None:
    for slot in traversal.slot_descriptors(type(value)):
        if slot.__name__ in saved:
            slot.__set__(value, saved[slot.__name__])
        else:
            with contextlib.suppress(AttributeError):
                slot.__delete__(value)


def _restore_container(container: Any, contents: Any) -> None:
    identities = lambda held: list(map(id, [*held, *held.values()] if isinstance(held, dict) else held))
    if identities(container) == identities(contents):  # another thread may be reading it
        return
    container.clear()
    fill = container.update if isinstance(container, (dict, set)) else container.extend
    fill(contents)


def _restore_array(array: np.ndarray, saved: np.ndarray) -> None:
    if array.tobytes() != saved.tobytes():  # any write would make a copy of a mapped array
        np.copyto(array, saved)


def _restore_tensor(tensor: Tensor, saved: Tensor) -> None:
    if tensor.shape != saved.shape:
        tensor.data = saved.clone()
    elif not torch.equal(tensor, saved):
        tensor.data.copy_(saved)


def _restore_global(space: dict[str, Any], name: str, value: Any) -> None:
    if value is not _UNSET:
        space[name] = value
    elif not inspect.ismodule(space.get(name)):  # a module is imported only once
        space.pop(name, None)


def _class_attributes(cls: type) -> dict[str, Any]:
    return {name: value for name, value in vars(cls).items() if not name.startswith("__")}


def _restore_class(cls: type, attributes: dict[str, Any]) -> None:
    for name, value in _class_attributes(cls).items():
        if name not in attributes:
            delattr(cls, name)
        elif value is not attributes[name]:
            setattr(cls, name, attributes[name])
