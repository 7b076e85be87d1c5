"""Gives each of a rule's messages a stable name, which keys compressor state, downlink copies and random numbers."""

from __future__ import annotations

import functools
import types
import zlib
from collections.abc import Callable, MutableMapping
from typing import Any

import torch
from torch import Tensor

from raysim._core.common.ownership import is_built_in
from raysim._exchange.channel.requests_and_replies import name_of

_PLAIN = (bool, int, float, str, bytes, type(None))


class MessageNames:
    """Names the messages of one round after their client functions.

    Lambdas, partials, closures and methods may share a name. The first keeps it, and the others are numbered: those
    with other code in the order in which the run meets them, and those with the same code but other bound values in
    their order in the round.
    """

    def __init__(self) -> None:
        self._named: dict[str, list[tuple[Any, ...]]] = {}

    def of(self, function: Callable[..., Any], kept: MutableMapping[str, Tensor]) -> str:
        """Return the name of a function's messages.

        Args:
            function: a client function.
            kept: state that lasts from round to round; checksums of newly seen functions are added to it.
        """
        name, (inner, bound) = name_of(function), _unwrap_function(function)
        if getattr(inner, "__qualname__", "") != name or inner is not function or name == "<lambda>":
            name = _add_number_suffix(name, _register_code_index(f"{name}.codes", inner, kept))
        earlier, identity = self._named.setdefault(name, []), (getattr(inner, "__code__", inner), *bound)
        index = next(
            (i for i, other in enumerate(earlier) if _are_same_bound_values(identity, other)), len(earlier)
        )
        if index == len(earlier):
            earlier.append(identity)
        return _add_number_suffix(name, index, "+")


def _add_number_suffix(name: str, place: int, sign: str = "#") -> str:
    return f"{name}{sign}{place + 1}" if place else name


def _unwrap_function(function: Any) -> tuple[Any, tuple[Any, ...]]:
    """Return the function inside partials and methods, and all values that are bound to it."""
    if isinstance(function, functools.partial):
        inner, bound = _unwrap_function(function.func)
        return inner, (*bound, *function.args, *sorted(function.keywords.items()))
    if isinstance(function, types.MethodType):
        inner, bound = _unwrap_function(function.__func__)
        return inner, (*bound, function.__self__)
    if not isinstance(function, types.FunctionType):
        return type(function), (function,)
    defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).items())
    return function, (*defaults, *map(_closure_cell_value, function.__closure__ or ()))


def _closure_cell_value(cell: types.CellType) -> Any:
    try:
        return cell.cell_contents
    except ValueError:  # not assigned yet
        return None


def _are_same_bound_values(a: Any, b: Any) -> bool:
    """Compare numbers and texts by value, and all else by identity."""
    if isinstance(a, tuple) and isinstance(b, tuple):
        return len(a) == len(b) and all(map(_are_same_bound_values, a, b))
    return a is b or (type(a) is type(b) and isinstance(a, _PLAIN) and a == b)


def _register_code_index(entry: str, inner: Any, kept: MutableMapping[str, Tensor]) -> int:
    """Return the index of a function's code among those seen under one name, and add it to ``kept`` if it is new."""
    if is_built_in(inner):  # built-in functions never share a name
        return 0
    text, code = inner.__qualname__, getattr(inner, "__code__", None)
    if code is not None and inner.__name__ == "<lambda>":
        text += repr((code.co_code, code.co_names, [c for c in code.co_consts if isinstance(c, _PLAIN)]))
    digest, met = zlib.crc32(text.encode()), kept[entry].tolist() if entry in kept else []
    if digest not in met:
        met.append(digest)
        kept[entry] = torch.tensor(met)
    return met.index(digest)
