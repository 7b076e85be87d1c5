"""Notices whether the user's code has changed a variable, by checksums of all that the code can reach.

Objects are read as pickle reads them, which covers slots and the state of extension types, and leaves out most caches.
"""

from __future__ import annotations

import contextlib
import functools
import io
import logging
import mmap
import os
import sys
import threading
import warnings
import weakref
import zlib
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from copyreg import dispatch_table  # type: ignore[attr-defined]
from types import FunctionType, MappingProxyType, ModuleType, NoneType
from typing import Any

import numpy as np
import torch

from raysim.core.callable_parts import Called
from raysim.data import Arrays
from raysim.files.shared_arrays import SMALLEST
from raysim.loggers.logger import Logger
from raysim.runtime.snapshot.places import CODE, entries
from raysim.user_code.fingerprint import codes_in
from raysim.user_code.import_paths import is_own
from raysim.user_code.sources import Sources

MOST_OBJECTS = 500_000  # which take a few seconds
_PLAIN = frozenset((NoneType, bool, int, float, complex, str, bytes))
_IGNORED = (Logger, type(threading.Lock()), type(threading.RLock()), type(os.environ))
_OF_PROCESS = frozenset(
    ("__main__", "globals", "breakpoint", "pdb", "wandb", "mlflow", "trackio", "matplotlib.pyplot")
)
"""Functions and modules through which code reaches state of its process that no checksum covers."""


class Checksums:
    """The state of some named values, and of the variables in the user's modules.

    Attributes:
        obstacle: why a change could go unnoticed; "" if none can.
    """

    def __init__(self, values: Mapping[str, Any], sources: Sources) -> None:
        self.obstacle = ""
        self._values = values
        self._sources = sources
        self._sums: list[tuple[str, int]] = []
        self._seen: dict[int, tuple[int, Any]] = {}  # holding the objects keeps their ids unique
        self._words: set[str] = set()  # the names and strings in the functions so far
        self._unnamed: list[tuple[str, str, Any]] = []  # variables of modules that none of them names
        self._left = deque(values.items())
        self._left.extend((name, sys.modules[name]) for name in sources.files if name in sys.modules)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # of objects that dislike being pickled
            while self._left:
                self._add_variable(*self._left.popleft())
                if not self._left:
                    self._queue_named_variables()
        self._seen.clear()

    def find_change(self) -> str:
        """Return the name of a variable that has changed since; "" if none has."""
        now = Checksums(self._values, self._sources)._sums
        names = {name for name, _ in self._sums}
        for old, new in zip([*self._sums, ("", 0)], [*now, ("", 0)], strict=False):
            if old != new:
                return new[0] if new[0] and new[0] not in names else old[0] or new[0]
        return ""

    def _queue_named_variables(self) -> None:
        """Open files count anyway, since the import in another process might empty them."""
        waiting = self._unnamed
        self._unnamed = []
        for module, key, value in waiting:
            if key in self._words or type(value) in _PLAIN or issubclass(type(value), io.IOBase):
                self._left.append((f"{module}.{key}", value))
            else:
                self._unnamed.append((module, key, value))

    def _add_variable(self, name: str, value: Any) -> None:
        total = 0
        left = [value]
        while left:
            value = left.pop()
            if type(value) in _PLAIN:
                text = repr(value)
            elif id(value) in self._seen:
                text = f"object {self._seen[id(value)][0]}"
            elif len(self._seen) > MOST_OBJECTS:
                self.obstacle = self.obstacle or f"{name} holds too many objects to watch"
                return
            else:
                self._seen[id(value)] = len(self._seen), value
                try:
                    left += self._parts_of(value)
                except Exception:  # from the object's own code
                    self.obstacle = f"{name} holds a {type(value).__name__}, which processes cannot share"
                text = f"{type(value).__name__} {len(left)}"
            total = zlib.crc32(f"{text},".encode(errors="replace"), total)
        self._sums.append((name, total))

    def _parts_of(self, value: Any) -> Iterable[Any]:
        """Return the values within a value. Those with a name of their own are queued as variables instead."""
        kind = type(value)
        if kind in (dict, MappingProxyType):
            return [*value, *value.values()]
        if kind in (list, tuple, set, frozenset):
            return [repr(value)] if set(map(type, value)) <= _PLAIN else value
        if issubclass(kind, (ModuleType, *CODE)):
            return self._parts_of_code(value)
        if issubclass(kind, _IGNORED) or value is sys.__stdout__ or value is sys.__stderr__:
            return []
        if issubclass(kind, logging.Logger):
            return [len(value.handlers)]
        if issubclass(kind, weakref.ref):
            return [value()]
        if issubclass(kind, (np.ndarray, torch.Tensor)):
            return _parts_of_array(value)
        return self._parts_of_object(value)

    def _parts_of_object(self, value: Any) -> Iterable[Any]:
        kind = type(value)
        if kind is Arrays:  # runs get copies of its arrays
            return [value.loss, value.augment]
        is_ours = str(kind.__module__).startswith("raysim.")
        is_in_python = kind.__new__ is object.__new__ and not getattr(kind, "__slots__", ())
        if is_in_python and (is_ours or _is_own_class(kind) or issubclass(kind, torch.nn.Module)):
            for key, part in getattr(value, "__dict__", {}).items():
                member = getattr(kind, key, None)
                if type(member) is not functools.cached_property or is_own(member.func.__module__):
                    self._left.append((f"{kind.__name__}.{key}", part))
            return [kind]
        reduced = dispatch_table[kind](value) if kind in dispatch_table else value.__reduce_ex__(4)
        return [list(part) if isinstance(part, Iterator) else part for part in reduced]

    def _parts_of_code(self, code: Any) -> Iterable[Any]:
        if isinstance(code, FunctionType):
            return self._parts_of_function(code)
        if isinstance(code, ModuleType):
            self._note_names({code.__name__})
            if is_own(code.__name__):
                self._unnamed += [(code.__name__, *entry) for entry in entries(code).items()]
            return [code.__name__]
        if not isinstance(code, type):
            return [*entries(code).values(), getattr(code, "fset", None)]
        if not _is_own_class(code):
            return [code.__qualname__]
        for key, part in entries(code).items():
            if type(part) is functools.cached_property:
                self._left.append((key, part.func))
            else:
                self._left.append((f"{code.__name__}.{key}", part))
        return code.__bases__

    def _parts_of_function(self, function: FunctionType) -> Iterable[Any]:
        code = function.__code__
        is_of_user = is_own(function.__globals__.get("__name__"))
        if is_of_user or "<locals>" in function.__qualname__:  # a library's closure may wrap the user's code
            for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
                with contextlib.suppress(ValueError):  # not assigned yet
                    self._left.append((name, cell.cell_contents))
        if not is_of_user:
            return [code.co_name, vars(function).get("__wrapped__")]
        names = {name for each in codes_in(code) for name in each.co_names}
        strings = {text for each in codes_in(code) for text in each.co_consts if type(text) is str}
        self._words |= names | strings
        self._note_names(names)
        for name in sorted(names & function.__globals__.keys()):
            self._left.append((name, function.__globals__[name]))
        self._left.extend((f"{code.co_name}.{key}", part) for key, part in vars(function).items())
        defaults = function.__defaults__, function.__kwdefaults__
        self._left.append((f"a default argument of {code.co_name}", defaults))
        if "environ" in names:
            self._left.append(("os.environ", [os.environ.get(text) for text in sorted(strings)]))
        return [code.co_name]

    def _note_names(self, names: set[str]) -> None:
        if found := names & _OF_PROCESS:
            self.obstacle = f"your code uses {min(found)}"


def _is_own_class(kind: type) -> bool:
    """Cython's types lie in a module without a file, as typed-in code does."""
    module = kind.__module__
    return issubclass(kind, Called) or (
        isinstance(module, str) and is_own(module) and "_cython" not in module
    )


def _parts_of_array(value: Any) -> list[Any]:
    if isinstance(value, np.memmap):
        raise TypeError("Its pickle would hold the whole file.")
    if isinstance(value, np.ndarray):
        content = value.tolist() if value.dtype.hasobject else _checksum(value.ravel("K").view(np.uint8))
        return [f"{value.dtype}{value.shape}", content]
    if torch.nn.parameter.is_lazy(value) or value.is_meta:
        return []
    if value.layout != torch.strided:
        sparse = value.detach().to_sparse_coo().coalesce()
        return [sparse.indices(), sparse.values()]
    flat = value.detach().cpu().contiguous().as_strided((value.numel(),), (1,)).view(torch.uint8)
    content = _checksum(np.from_dlpack(flat))  # numpy() would forbid resizing the tensor
    hooks = value._backward_hooks, value._post_accumulate_grad_hooks
    gradient = value.grad if value.is_leaf else None
    return [f"{value.dtype}{value.shape}{value.requires_grad}", content, gradient, hooks, vars(value)]


def _checksum(content: np.ndarray) -> int:
    """Bytes that are still those of a mapped file need not be read: Linux knows which pages a process has written."""
    if len(content) >= SMALLEST:
        int(content[0])  # brings the first page in, so that its kind shows
        first = content.ctypes.data // mmap.PAGESIZE
        last = (content.ctypes.data + len(content) - 1) // mmap.PAGESIZE
        with contextlib.suppress(OSError), open("/proc/self/pagemap", "rb", buffering=0) as file:
            pages = np.frombuffer(os.pread(file.fileno(), 8 * (last + 1 - first), 8 * first), np.uint64)
            # The top bits mean present, swapped, and of a file.
            kinds = pages >> 61
            if len(kinds) > last - first and kinds[0] == 0b101 and np.isin(kinds, (0, 0b101)).all():
                return content.ctypes.data
    return zlib.crc32(content.data)
