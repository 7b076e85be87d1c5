"""The objects that a user's loader or function can reach: attributes, entries, closures, and global variables."""

from __future__ import annotations

import collections
import contextlib
import dis
import functools
import logging
import types
import zlib
from collections.abc import Iterator
from typing import Any

import numpy as np
from torch import Tensor
from torch.utils import data as torch_data

from raysim.engine.own.loader import Shuffled, StoredItems
from raysim.user_code.import_paths import is_own

_PLAIN = frozenset({int, float, bool, str, bytes, type(None)})
_CLOSED = (Tensor, np.ndarray, np.generic, types.ModuleType, logging.Logger, StoredItems, Shuffled)
_CONTAINERS = (list, tuple, dict, collections.deque)
_OF_HOOKS = (dict, collections.OrderedDict, set)  # every module has a dozen empty ones
_NOTES = ("_iterator", "_IterableDataset_len_called")
_LONGEST = 32  # longer lists hold examples, unless they begin with a transform or a data set
_MOST = 20_000  # objects
_SMALL = 1 << 16  # bytes of an array whose content is compared

Named = Iterator[tuple[Any, Any]]


def reached_from(root: Any) -> Iterator[tuple[str, Any]]:
    """Yield each object once, the nearest first, with a path that is the same in every process."""
    seen = {id(root): root}  # holding the objects keeps their ids unique
    waiting = collections.deque([("", root)])
    while waiting:
        path, value = waiting.popleft()
        yield path, value
        for name, part in parts_of(value):
            is_bare = type(part) in _PLAIN or (type(part) in _OF_HOOKS and not part)
            if not is_bare and id(part) not in seen and len(seen) < _MOST:
                seen[id(part)] = part
                waiting.append((f"{path}.{name}", part))


def visible_state(root: Any) -> list[Any]:
    """Return a value that changes when code counts, appends or assigns anywhere in the reach of an object."""
    state: list[Any] = []
    for path, value in reached_from(root):
        state.append(path)
        if isinstance(value, Tensor):
            state.append(None if value.is_inference() else value._version)
        elif isinstance(value, np.ndarray):
            state.append(zlib.crc32(value.tobytes()) if value.nbytes <= _SMALL else None)
        elif isinstance(value, (*_CONTAINERS, set)):
            state.append(len(value))
        state += [part if type(part) in _PLAIN else _identity(part) for _, part in parts_of(value)]
    return state


def _identity(value: Any) -> int | None:
    return id(value) if isinstance(value, (Tensor, np.ndarray, np.generic, *_CONTAINERS)) else None


def parts_of(value: Any) -> Named:
    """Yield what an object refers to directly, by name or position."""
    if isinstance(value, _CLOSED):
        return
    if isinstance(value, type):
        yield from _of_class(value)
    elif isinstance(value, types.FunctionType):
        yield from _of_function(value)
    elif isinstance(value, (types.MethodType, types.BuiltinMethodType)):
        yield "self", value.__self__
        yield "function", getattr(value, "__func__", None)
    elif isinstance(value, (staticmethod, classmethod)):
        yield "function", value.__func__
    elif isinstance(value, property):
        yield "function", value.fget
    else:
        if isinstance(value, functools.partial):
            yield from (("function", value.func), *enumerate(value.args), *value.keywords.items())
        elif isinstance(value, _CONTAINERS):
            yield from _entries_of(value)
        attributes = _attributes_of(value)
        if isinstance(value, torch_data.DataLoader):  # without its notes on passes, and its workers
            attributes = ((name, part) for name, part in attributes if name not in _NOTES)
        yield from attributes


def _entries_of(container: Any) -> Named:
    entries = container.values() if isinstance(container, dict) else container
    first = next(iter(entries), None)
    holds_code = callable(first) or isinstance(first, torch_data.Dataset) or hasattr(first, "shuffle")
    if len(container) <= _LONGEST or holds_code:
        yield from enumerate(list(entries))


def _attributes_of(value: Any) -> Named:
    kind = type(value)
    if kind.__module__ == "builtins":
        return
    with contextlib.suppress(AttributeError, TypeError):  # past a __getattr__, which may do anything
        yield from list(object.__getattribute__(value, "__dict__").items())
    for slot in _slots_of(kind):
        with contextlib.suppress(AttributeError):  # it is not set
            yield slot.__name__, slot.__get__(value)
    if not kind.__module__.startswith(("torch.", "raysim.")):
        yield "class", kind


@functools.lru_cache(1024)
def _slots_of(kind: type) -> list[types.MemberDescriptorType]:
    members = (member for base in kind.__mro__ if "__slots__" in vars(base) for member in vars(base).values())
    return [member for member in members if isinstance(member, types.MemberDescriptorType)]


def _of_class(kind: type) -> Named:
    """Yield all attributes of the user's classes. Of a library's, only generators, as MONAI's transforms share one."""
    for base in kind.__mro__:
        own = is_own(base.__module__)
        for name, member in sorted(vars(base).items()):  # a pickled class has another order
            is_code = isinstance(member, types.FunctionType)
            if (own and (is_code or not name.startswith("__"))) or hasattr(type(member), "shuffle"):
                yield name, member


def _of_function(function: types.FunctionType) -> Named:
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with contextlib.suppress(ValueError):  # it is not set
            yield name, cell.cell_contents
    yield from enumerate(function.__defaults__ or ())
    yield from (function.__kwdefaults__ or {}).items()
    yield from list(vars(function).items())
    if not is_own(function.__module__):
        return
    names = _names_in(function.__code__)
    for name in (name for name, is_global in names if is_global):
        value = function.__globals__.get(name)
        if isinstance(value, types.ModuleType) and is_own(value.__name__):  # as in utils.rng
            yield from ((f"{name}.{inner}", vars(value).get(inner)) for inner, _ in names)
        yield name, value


@functools.lru_cache(1024)
def _names_in(code: types.CodeType) -> tuple[tuple[str, bool], ...]:
    """Return the names that code and its inner functions read, and whether each is a global or an attribute."""
    loads = ("LOAD_GLOBAL", "LOAD_ATTR", "LOAD_METHOD")
    own = [
        (each.argval, each.opname == loads[0]) for each in dis.get_instructions(code) if each.opname in loads
    ]
    inner = (name for part in code.co_consts if isinstance(part, types.CodeType) for name in _names_in(part))
    return tuple(dict.fromkeys((*own, *inner)))
