"""Saves the variables that the user's code can reach, to notice and undo what that code does to them."""

from __future__ import annotations

import contextlib
import functools
import inspect
import io
import logging
import operator
import pickle
import random
import types
import zlib
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim._core.common.ownership import is_built_in
from raysim._core.user_code import traversal
from raysim._core.user_code.names_in_bytecode import names_referenced_by

MOST_BYTES = 1 << 28
"""Arrays beyond this total are not saved: they are data, which code only reads."""
SMALL = 1 << 18
"""Bytes of an array that even a quick comparison reads."""
_OUTSIDE = frozenset(
    """open write_text write_bytes touch mkdir unlink save savez savetxt savefig dump to_csv to_parquet add_scalar wandb
    mlflow requests subprocess system kill raise_signal _exit""".split()  # noqa: SIM905
)
"""Names by which code usually acts outside its process."""
_UNSET = object()


Read = Callable[[], Any]
"""Returns the objects in a container, a class or a variable, in a new list or dictionary."""


class Snapshot:
    """The attributes, globals, closures and containers that some parts can reach, as they are now.

    Args:
        parts: the objects.
        with_code: False leaves out what only their classes and functions lead to.
        is_watched: prepare for ``has_changed``. That reads all arrays, also those that are too large to save.

    Attributes:
        functions: the user's functions among them.
        values: all of them but numbers and texts.
        names: the global variables that the functions name, each with the variables of its module.
        lasting: the name of something whose effects cannot be undone, such as "open"; "" if none was found.
    """

    def __init__(self, parts: Any, with_code: bool = True, is_watched: bool = False) -> None:
        self._with_code = with_code
        self.functions: list[types.FunctionType] = []
        self.values: list[Any] = []
        self.names: list[tuple[dict[str, Any], str]] = []
        self.lasting = ""
        self._undo: list[Callable[[], object]] = []
        self._watched: list[Read] = []
        self._bytes = 0
        for _ in traversal.walk_object_graph(parts, self._save_and_list_children):
            pass
        self._arrays = [each for each in self.values if is_watched and _change_token(each, False) is not None]
        self._objects = self._list_watched_objects() if is_watched else []
        self._tokens = {each: self._list_change_tokens(each) for each in (False, True) if is_watched}

    def has_changed(self, is_thorough: bool = False) -> bool:
        """Return whether any has changed, if they are watched. Only a thorough comparison reads large arrays."""
        are_arrays_changed = self._list_change_tokens(is_thorough) != self._tokens[is_thorough]
        return are_arrays_changed or not _are_identical(self._list_watched_objects(), self._objects)

    def restore(self) -> None:
        """Give all of them their saved values, in place."""
        for undo in self._undo:
            undo()

    def _list_watched_objects(self) -> list[Any]:
        objects = [space.get(name, _UNSET) for space, name in self.names]
        for read in self._watched:
            held = read()
            objects += held
            if type(held) is dict:
                objects += held.values()
            objects.append(read)  # or a move from the end of one list to the start of the next would not show
        return objects

    def _list_change_tokens(self, is_thorough: bool) -> list[Any]:
        return [_change_token(value, is_thorough) for value in self._arrays]

    def _hold(self, read: Callable[[Any], Any], write: Callable[[Any, Any], object], value: Any) -> None:
        """Save and watch what ``read`` finds in a value; ``write`` gets the value and what was saved."""
        self._watched.append(functools.partial(read, value))
        self._register_undo(write, value, read(value))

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
        if traversal.is_user_class(kind) and traversal.slot_descriptors(kind):
            self._hold(traversal.instance_attributes, _restore_slots, value)
        if issubclass(kind, (io.IOBase, Iterator)) or hasattr(kind, "cache_clear"):
            self.lasting = kind.__name__
            return ()
        if issubclass(kind, logging.Logger) or self._save_array_or_rng(value):
            return ()
        for each in traversal.reachable_globals(value):
            self._register_undo(_restore_global, each.space, each.name, each.space.get(each.name, _UNSET))
            self.names.append((each.space, each.name))
        if issubclass(kind, type):
            if traversal.is_user_class(value):
                self._hold(_class_attributes, _restore_class, value)
        elif not issubclass(kind, types.ModuleType):
            self._save_object(value)
        return traversal.direct_references(value)

    def _save_object(self, value: Any) -> None:
        if isinstance(value, (dict, list, set, deque)):
            self._hold(dict if isinstance(value, dict) else list, _restore_container, value)
        if (attributes := traversal.raw_instance_dict(value)) is not None:
            self._register_undo(_restore_container, attributes, dict(attributes))
            if not is_built_in(type(value)):  # raysim's objects only fill caches
                self._watched.append(functools.partial(dict, attributes))
        if is_of_user := traversal.is_user_function(value):
            self.functions.append(value)
            self.lasting = min(names_referenced_by(value.__code__).names & _OUTSIDE, default=self.lasting)
        for cell in (value.__closure__ or ()) if type(value) is types.FunctionType else ():
            self._watched.append(functools.partial(_read_cell, cell))
            for content in _read_cell(cell) if is_of_user else ():
                self._register_undo(setattr, cell, "cell_contents", content)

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


def _change_token(value: Any, is_thorough: bool) -> Any:
    """Return something that changes with an array or a random generator; None for other values."""
    if isinstance(value, (np.random.Generator, np.random.RandomState)) or type(value) is random.Random:
        return pickle.dumps(value)
    if isinstance(value, torch.Generator):
        return value.get_state().numpy().tobytes()
    if isinstance(value, Tensor) and value.layout == torch.strided:
        if not is_thorough and value.nbytes > SMALL:
            return value._version, value.data_ptr()
        value = value.detach().cpu().contiguous().view(-1).view(torch.uint8).numpy()
    if type(value) is np.ndarray:
        return zlib.crc32(value.tobytes()) if is_thorough or value.nbytes <= SMALL else 0
    return None


def _read_cell(cell: types.CellType) -> list[Any]:
    try:
        return [cell.cell_contents]
    except ValueError:  # a variable without a value yet
        return []


def _are_identical(some: list[Any], others: list[Any]) -> bool:
    return len(some) == len(others) and all(map(operator.is_, some, others))


def _restore_slots(value: Any, saved: dict[str, Any]) -> None:
    for slot in traversal.slot_descriptors(type(value)):
        if slot.__name__ in saved:
            slot.__set__(value, saved[slot.__name__])
        else:
            with contextlib.suppress(AttributeError):
                slot.__delete__(value)


def _restore_container(container: Any, contents: Any) -> None:
    members = lambda held: [*held, *held.values()] if isinstance(held, dict) else list(held)
    if _are_identical(members(container), members(contents)):  # another thread may be reading it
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
