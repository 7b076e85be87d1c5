"""The variables of the user's modules, classes and functions, by paths that hold in every process."""

from __future__ import annotations

import argparse
import contextlib
import enum
import functools
import sys
from collections.abc import Iterator
from types import CellType, FunctionType, ModuleType, SimpleNamespace
from typing import Any

from raysim._core.user_code.import_paths import is_own, is_user_file

Place = tuple[Any, ...]
"""The name of a module, and then attributes, keys or positions."""

MOST_ENTRIES = 200  # of a container that holds settings, and not data
_METHODS = (FunctionType, staticmethod, classmethod, property)
CODE = (type, *_METHODS, type(functools.cache(len)))


def entries(value: Any) -> dict[Any, Any]:
    """Return the variables within a value; none for most objects of libraries."""
    kind = type(value)
    if issubclass(kind, (ModuleType, type)):
        is_variable = lambda name, each: not name.startswith(("__", "_abc_")) or type(each) in _METHODS
        members = {} if issubclass(kind, enum.EnumMeta) else vars(value)
        return {k: v for k, v in members.items() if is_variable(k, v) and not k.startswith("__annotate")}
    if kind in CODE:
        return _function_variables(value)
    if issubclass(kind, (dict, list, tuple)):
        pairs = value.items() if isinstance(value, dict) else enumerate(value)
        return {k: v for k, v in pairs if type(k) in (str, int)} if len(value) <= MOST_ENTRIES else {}
    if kind in (argparse.Namespace, SimpleNamespace) or is_own(kind.__module__):
        return dict(getattr(value, "__dict__", {}))
    return {}


def _function_variables(function: Any) -> dict[Any, Any]:
    """The variables of a closure go by their positions."""
    names = ("__code__", "__wrapped__", "fget", "__defaults__", "__kwdefaults__")
    found: dict[Any, Any] = {name: getattr(function, name) for name in names if hasattr(function, name)}
    if isinstance(function, FunctionType) and is_user_file(function.__code__.co_filename):
        found |= vars(function)
        for i, cell in enumerate(function.__closure__ or ()):
            with contextlib.suppress(ValueError):  # not assigned yet
                found[i] = cell.cell_contents
    return found


def variable_value_at_path(place: Place) -> Any:
    """Return the value of a variable in this process; None if there is none."""
    value: Any = sys.modules.get(place[0])
    for key in place[1:]:
        value = (vars(value) if isinstance(value, ModuleType) else entries(value)).get(key)
    return value


def assign(holder: Any, key: Any, value: Any) -> None:
    """Set one of the ``entries`` of a value, even if that is frozen."""
    if isinstance(holder, (dict, list)):
        holder[key] = value
    elif isinstance(key, int):
        cell: CellType = holder.__closure__[key]
        cell.cell_contents = value
    elif isinstance(holder, CODE):
        setattr(holder, key, value)
    else:
        vars(holder)[key] = value


def iter_scalar_settings(place: Place, value: Any) -> Iterator[tuple[Place, Any]]:
    """Yield the numbers and strings in a variable, down to those of a nested configuration."""
    kind = type(value)
    if kind in (int, float, str):
        yield place, value
    elif len(place) < 4 and not issubclass(kind, ModuleType):
        is_foreign = issubclass(kind, type) and not is_own(value.__module__)
        for key, each in () if is_foreign else entries(value).items():
            yield from iter_scalar_settings((*place, key), each)


def name_of(place: Place) -> str:
    """Return a variable's name for messages."""
    return ".".join(map(str, place))
