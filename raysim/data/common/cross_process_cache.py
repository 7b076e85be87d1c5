"""Lets the processes of a job on this machine share what one of them has read, or has derived from the data."""

from __future__ import annotations

import contextlib
import copy
import hashlib
import os
import pickle
import warnings
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import numpy as np
import torch

from raysim._clients.datasets.file_array import in_pieces
from raysim._clients.hardware import memory_estimate
from raysim._core.callable_components import Called
from raysim._core.common.ownership import is_built_in
from raysim._core.files import job_input_cache, path_fields
from raysim._core.files.locks import lock_file
from raysim._core.files.memory_mapped_pickling import SharedArrayFile, mapped_array_location
from raysim._core.plugin import Plugin

T = TypeVar("T")
SMALLEST = 1 << 22  # bytes of data that are worth sharing
MEMORY_SHARE = 1 / 8  # for all shared arrays, since the temporary folder may be in memory


def is_worth_sharing(arrays: list[Any]) -> bool:
    """Return whether some arrays are in memory, and worth sharing."""
    return all(type(array) is np.ndarray for array in arrays) and sum(a.nbytes for a in arrays) >= SMALLEST


def can_share(arrays: list[Any]) -> bool:
    """Return whether some arrays are large, and the job has room for them."""
    kept = job_input_cache.CURRENT.get()
    used = kept.arrays.size if kept else None
    if used is None or not is_worth_sharing(arrays):
        return False
    return sum(array.nbytes for array in arrays) <= MEMORY_SHARE * memory_estimate.physical() - used


def content_cache_key(*values: Any) -> str | None:
    """Return a name that equal values have in all processes; None outside a job, and for the user's own objects."""
    if job_input_cache.CURRENT.get() is None:
        return None
    with contextlib.suppress(TypeError):
        return hashlib.sha256(ascii(_describe_for_cache_key(values)).encode()).hexdigest()


def _describe_for_cache_key(value: Any, is_field: bool = False) -> Any:
    """An array in a part's field counts as the job has sent it, so its place names it without reading it."""
    kind = type(value)
    is_plain_text = kind is str and ":" not in value  # an import path may lead to the user's code
    if value is None or kind in (bool, int, float) or is_plain_text:
        return value
    if kind in (tuple, list, dict):
        return kind, [
            _describe_for_cache_key(part, is_field) for part in (value.items() if kind is dict else value)
        ]
    if kind is torch.Tensor:
        return _describe_for_cache_key(value.detach().numpy())
    if kind is np.ndarray and is_field and (place := mapped_array_location(value)):
        return place
    if kind is np.ndarray and value.ndim and value.size and value.dtype.kind in "biuf":
        pieces = map(np.ascontiguousarray, in_pieces(value, 1 << 18))
        return value.dtype, value.shape, [zlib.crc32(piece.data) for piece in pieces]
    if isinstance(value, Plugin) and is_built_in(kind) and not isinstance(value, Called):
        return kind, _describe_for_cache_key(
            sorted(vars(path_fields.make_field_paths_absolute(value)).items()), is_field=True
        )
    raise TypeError(kind)


def compute_once_per_job(
    name: str | None, make: Callable[[], T], is_shared: Callable[[T], bool] = lambda _: True
) -> T:
    """Return ``make()``, or a copy-on-write copy of the job's first result with this name, and repeat its warnings.

    Args:
        name: from ``content_cache_key``, of all that the result depends on.
        make: other processes that need the result wait for it.
        is_shared: whether to share a result. If not, each caller makes its own.
    """
    kept = job_input_cache.CURRENT.get()
    if kept is None or name is None or kept.arrays.size is None:
        return make()
    file = kept.folder / f"{name}.made"
    notices: list[tuple[Any, ...]] = []
    with contextlib.ExitStack() as held:
        held.callback(_repeat_warnings, notices)
        with contextlib.suppress(OSError):  # the disk is full
            lock_file(held.enter_context(open(file.with_suffix(".lock"), "ab")).fileno(), wait=True)
        if not file.exists():
            value = _call_recording_warnings(make, notices)
            if not _write_cache_entry((value, notices) if is_shared(value) else None, file, kept.arrays):
                return value
        if stored := pickle.loads(file.read_bytes()):
            value, notices[:] = stored
            return value
    return make()


def _call_recording_warnings(make: Callable[[], T], notices: list[tuple[Any, ...]]) -> T:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)  # the first caller may be one that ignores them
        try:
            return make()
        finally:
            notices += [(str(each.message), each.category) for each in caught]


def _repeat_warnings(notices: list[tuple[Any, ...]]) -> None:
    for text, category in notices:
        warnings.warn(text, category, stacklevel=1)


def _write_cache_entry(value: Any, file: Path, arrays: SharedArrayFile) -> bool:
    """Write a value, or None if that fails; return whether the file has a value."""
    partial = file.with_suffix(f".{os.getpid()}")
    for content in (value, None):
        with contextlib.suppress(Exception):  # objects may refuse to be pickled in any way
            with open(partial, "wb") as opened:
                # A copy knows no earlier arrays, which may have been reordered in place since.
                copy.copy(arrays).dump(content, job_input_cache.SizeLimitedWriter(opened.write, SMALLEST))
            partial.rename(file)
            return content is not None
    return False
