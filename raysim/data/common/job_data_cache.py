"""A job's data in its cache of inputs: the names of their entries, which arrays are shared, and the first reading.

All runs get the examples that the job first read, even if the source changes. Copies of files cannot do that for
folders, for arrays, or for files that only the user's function knows. Such a function is still called every time, since
it may do more than return the data. Large files are read only once.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import zlib
from collections.abc import Callable
from types import FunctionType
from typing import Any

import numpy as np
import torch

from raysim._clients.datasets.file_array import CorpusArray, FileArray, LazyArray, in_pieces
from raysim._clients.hardware import global_random_generators, memory_estimate
from raysim._core.callable_components import Called
from raysim._core.common.ownership import is_built_in
from raysim._core.files import job_input_cache, path_fields
from raysim._core.files.job_input_cache import Changed, JobInputCache, compute_once_per_job
from raysim._core.files.memory_mapped_pickling import mapped_array_location
from raysim._core.interfaces import Data, Dataset
from raysim._core.plugin import Plugin
from raysim._core.user_code.fingerprint import fingerprint
from raysim._core.user_code.import_paths import import_path_of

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
        return _digest_of(ascii(_describe_for_cache_key(values)))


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


def read_consistently_in_job(data: Data, read: Callable[[], Dataset], way: str = "") -> Dataset:
    """Return ``read()``, or the job's first reading of these data in this ``way`` if that was different.

    Raises:
        Changed: it was different, and has no copy.
    """
    kept = job_input_cache.CURRENT.get()
    if kept is None:
        return read()
    own: list[Any] = []
    name = _stable_cache_key(path_fields.make_field_paths_absolute(data), kept, own)
    if name is None or not (own or path_fields.paths_in_experiment(data)):
        return read()
    shared_name = None if own else content_cache_key("read", data, way)
    compare = functools.partial(
        _read_and_compare,
        data,
        read,
        _digest_of(name + way),
        kept,
        is_own=bool(own),
        may_share=bool(shared_name),
    )
    return compute_once_per_job(shared_name, compare, lambda dataset: can_share(_dataset_arrays(dataset)))


def _read_and_compare(
    data: Data, read: Callable[[], Dataset], name: str, kept: JobInputCache, is_own: bool, may_share: bool
) -> Dataset:
    """The entry ``name`` has the checksum of the first reading, and that checksum names its copy."""
    copy_of_first = lambda: kept.read(f"{name}-{kept.read(name)}.copy")
    try:
        dataset = read()
    except Exception:
        if (copy := copy_of_first()) is None:
            raise
        return copy  # the files are gone, or half written
    digest = _dataset_checksum(dataset, kept)
    if kept.read(name) is None:
        arrays = _dataset_arrays(dataset)
        room = job_input_cache.LARGEST - kept.bytes_of("*.copy")
        fits = all(type(array) is np.ndarray for array in arrays) and sum(a.nbytes for a in arrays) <= room
        if fits and not (may_share and can_share(arrays)):
            kept.write(f"{name}-{digest}.copy", dataset, room)
        kept.write(name, digest)
    if kept.read(name) in (None, digest):
        return dataset
    with global_random_generators.restore_generators_on_exit():
        if is_own and _dataset_checksum(read(), kept) != digest:
            return dataset  # the user's code draws new data in every call
    if (copy := copy_of_first()) is None:
        raise Changed.of(f"The data {type(data).__name__}")
    return copy


def _stable_cache_key(value: Any, kept: JobInputCache, own: list[Any]) -> str | None:
    """Return a text that no other value has, and that outlasts changes of its content; None if there is none.

    The user's code and objects in the value are added to ``own``.
    """
    if value is None or type(value) in (bool, int, float, str):
        return ascii(value)
    if isinstance(value, Plugin):
        code = type(value).thing if isinstance(value, Called) else type(value)
        value = code, sorted(vars(value).items())
    if type(value) in (tuple, list):
        names = [_stable_cache_key(part, kept, own) for part in value]
        return None if None in names else f"({','.join(map(str, names))})"
    path = import_path_of(value) if isinstance(value, (type, FunctionType)) else None
    if not (path or "").startswith("raysim."):
        own.append(value)
    if path:
        return path
    if isinstance(value, FunctionType) and value.__module__ == "__main__" and not value.__closure__:
        defaults = value.__defaults__, list((value.__kwdefaults__ or {}).items())
        return _stable_cache_key((fingerprint(value.__code__), defaults), kept, own)
    if kept.held is None:
        return None
    kept.held[id(value)] = value
    return f"at {id(value)}"


def _dataset_arrays(dataset: Dataset) -> list[Any]:
    arrays = dataset.x_train, dataset.y_train, dataset.x_test, dataset.y_test, dataset.groups
    return [array for array in arrays if array is not None]


def _dataset_checksum(dataset: Dataset, kept: JobInputCache) -> str:
    """Return a checksum. Items that are made on demand are only counted."""
    total = 0
    for array in _dataset_arrays(dataset):
        total = zlib.crc32(f"{array.dtype}{array.shape}".encode(), total)
        if isinstance(array, CorpusArray):
            total = zlib.crc32(array.digest(), total)
        elif not isinstance(array, FileArray):
            for piece in in_pieces(array) if array.size else ():
                total = zlib.crc32(piece.tobytes(), total)
        elif not isinstance(array, LazyArray):
            total = zlib.crc32(_file_array_checksum(array, kept), total)
    return str(total)


def _file_array_checksum(array: FileArray, kept: JobInputCache) -> bytes:
    """The job reads all of a large file again only if it was written again."""
    file = array.file
    stamp = job_input_cache.file_size_and_mtime(file.place())
    name = _digest_of(ascii((str(file.place()), stamp, file.offset, file.shape, file.strides)))
    if (digest := kept.read(name)) is None:
        digest = file.digest()
        kept.write(name, digest)
    return digest


def _digest_of(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()
