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

from raysim.user_code.fingerprint import codes_in
from raysim.user_code.import_paths import is_own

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

    Attributes:
        functions: the user's functions among them.
        values: all of them but numbers and texts.
        names: the global variables that the functions name, each with the variables of its module.
        lasting: the name of something whose effects cannot be undone, such as "open"; "" if none was found.
    """

    def __init__(self, parts: Any) -> None:
        self.functions: list[types.FunctionType] = []
        self.lasting = ""
        self.names: list[tuple[dict[str, Any], str]] = []
        self._undo: list[Callable[[], object]] = []
        self._bytes = 0
        seen: dict[int, Any] = {}
        left = [parts]
        while left:
            value = left.pop()
            if id(value) not in seen and not isinstance(value, (int, float, str, bytes, logging.Logger)):
                seen[id(value)] = value
                left += self._save(value)
        self.values = list(seen.values())

    def restore(self) -> None:
        """Give all of them their saved values, in place."""
        for undo in self._undo:
            undo()

    def _later(self, undo: Callable[..., object], *arguments: Any) -> None:
        self._undo.append(functools.partial(undo, *arguments))

    def _save(self, value: Any) -> list[Any]:
        """Save a value's own contents, and return the values in it."""
        if isinstance(value, (dict, list, set, deque)):
            contents = dict(value) if isinstance(value, dict) else list(value)
            self._later(_refill, value, contents)
            return list(contents.values() if isinstance(contents, dict) else contents)
        if isinstance(value, (tuple, frozenset)):
            return list(value)
        if inspect.isfunction(value):
            return self._save_function(value)
        if isinstance(value, type):
            return self._save_class(value)
        if isinstance(value, (types.MethodType, staticmethod, classmethod, property, functools.partial)):
            names = ("__func__", "__self__", "fget", "func", "args", "keywords")
            return [getattr(value, name, None) for name in names]
        if isinstance(value, (io.IOBase, Iterator)) or hasattr(type(value), "cache_clear"):
            self.lasting = type(value).__name__
            return []
        if self._save_numbers(value) or inspect.ismodule(value):
            return []
        return [type(value), getattr(value, "__dict__", None)]

    def _save_numbers(self, value: Any) -> bool:
        """Save an array or a random generator; return False for anything else."""
        if isinstance(value, np.random.Generator):
            self._later(setattr, value.bit_generator, "state", value.bit_generator.state)
        elif isinstance(value, (torch.Generator, np.random.RandomState)):
            self._later(value.set_state, value.get_state())
        elif type(value) is random.Random:
            self._later(value.setstate, value.getstate())
        elif isinstance(value, Tensor):
            if value.layout == torch.strided and self._has_room(value.nbytes):
                self._later(_restore_tensor, value, value.detach().clone())
        elif isinstance(value, np.ndarray):
            if type(value) is np.ndarray and value.flags.writeable and self._has_room(value.nbytes):
                self._later(_restore_array, value, value.copy())
        else:
            return False
        return True

    def _has_room(self, size: int) -> bool:
        if self._bytes + size > MOST_BYTES:
            return False
        self._bytes += size
        return True

    def _save_class(self, cls: type) -> list[Any]:
        if not is_own(cls.__module__):
            return []
        attributes = _attributes(cls)
        self._later(_restore_class, cls, attributes)
        return [*attributes.values(), vars(cls).get("__call__"), *cls.__bases__]

    def _save_function(self, function: types.FunctionType) -> list[Any]:
        inside: list[Any] = [vars(function)]  # with what a decorator has wrapped
        if not is_own(function.__globals__.get("__name__")):
            return inside
        self.functions.append(function)
        names = {name for code in codes_in(function.__code__) for name in code.co_names}
        self.lasting = min(names & _OUTSIDE, default=self.lasting)
        spaces = [function.__globals__]
        for space in spaces:
            for name in names:
                value = space.get(name, _UNSET)
                self._later(_restore_global, space, name, value)
                self.names.append((space, name))
                inside.append(value)
                if (
                    inspect.ismodule(value)
                    and is_own(value.__name__)
                    and all(vars(value) is not s for s in spaces)
                ):
                    spaces.append(vars(value))
        for cell in function.__closure__ or ():
            with contextlib.suppress(ValueError):  # a variable without a value yet
                inside.append(cell.cell_contents)
                self._later(setattr, cell, "cell_contents", cell.cell_contents)
        return [*inside, function.__defaults__, function.__kwdefaults__]


def _refill(container: Any, contents: Any) -> None:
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


def _attributes(cls: type) -> dict[str, Any]:
    return {name: value for name, value in vars(cls).items() if not name.startswith("__")}


def _restore_class(cls: type, attributes: dict[str, Any]) -> None:
    for name, value in _attributes(cls).items():
        if name not in attributes:
            delattr(cls, name)
        elif value is not attributes[name]:
            setattr(cls, name, attributes[name])
