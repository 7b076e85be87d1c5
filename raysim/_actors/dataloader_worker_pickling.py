"""Lets the workers of a ``DataLoader`` in a Ray process receive and return objects of the user's script.

Such a process has the script's classes and functions by value, and cannot import them. ``multiprocessing`` pickles
them by name: for workers that are not forked, and for every batch that a worker returns.
"""

from __future__ import annotations

import io
import types
from collections.abc import Callable
from multiprocessing.reduction import ForkingPickler
from typing import Any

import ray
import ray.cloudpickle


def enable_cloudpickle_in_worker() -> None:
    """Pickle by value for this process's children, if Ray has started it. A driver's children import the script."""
    if ray.is_initialized() and ray.get_runtime_context().worker.mode == ray.WORKER_MODE:
        _patch_forking_pickler()


def _patch_forking_pickler() -> None:
    ForkingPickler.reducer_override = _reduce_with_cloudpickle  # type: ignore[method-assign]


def _reduce_with_cloudpickle(pickler: Any, value: Any) -> Any:
    """Reduce as cloudpickle does what ``multiprocessing`` has no way of its own for."""
    if type(value) in pickler.dispatch_table:
        return NotImplemented
    if "by_value" not in vars(
        pickler
    ):  # one for each pickle, so that its functions keep sharing their globals
        pickler.by_value = ray.cloudpickle.CloudPickler(io.BytesIO())
    if not isinstance(value, (type, types.FunctionType)):
        reduce = pickler.by_value.dispatch_table.get(type(value))
        return NotImplemented if reduce is None else reduce(value)
    reduced = pickler.by_value.reducer_override(value)
    if reduced is NotImplemented:
        return NotImplemented
    return _rebuild_class_or_function, reduced[:2], *reduced[2:]


def _rebuild_class_or_function(make: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    """Create a class or function in the receiving process, which may have to send objects of it back."""
    _patch_forking_pickler()
    return make(*arguments)
