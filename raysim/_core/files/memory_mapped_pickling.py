"""Pickles large arrays and tensors as offsets into a file, which the processes of this machine map copy-on-write.

The file has no name, so even a kill leaves nothing behind; other processes open it through /proc. Without /proc, or
without room on the disk, arrays are pickled as usual.
"""

from __future__ import annotations

import contextlib
import ctypes
import io
import mmap
import os
import pickle
import shutil
import tempfile
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch

from raysim._core.files.locks import lock_file

SMALLEST = 1 << 18  # bytes of an array that is worth mapping

_LIBC = ctypes.CDLL(None, use_errno=True)  # Python's mmap would keep a file open for each array
_LIBC.mmap.restype = ctypes.c_ssize_t
_LIBC.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_long]
_LIBC.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]


class SharedArrayFile:
    """A file of arrays. Its pickles load on this machine until it is closed; loaded arrays stay valid after that.

    Other processes can add arrays through a pickled copy. Each object is written once, so later changes to it are
    not seen.
    """

    def __init__(self) -> None:
        self._held = contextlib.ExitStack()
        self._file = _SharedFileReference("", (0, 0))
        self._regions: dict[int, tuple[weakref.ref[Any], _FileRegion]] = {}
        with contextlib.suppress(OSError):
            number = self._held.enter_context(tempfile.TemporaryFile()).fileno()  # noqa: SIM115
            self._file = _SharedFileReference(f"/proc/{os.getpid()}/fd/{number}", _device_and_inode(number))

    def __getstate__(self) -> dict[str, Any]:
        return {"_held": contextlib.ExitStack(), "_file": self._file, "_regions": {}}

    def close(self) -> None:
        """Free the disk as soon as no process maps an array."""
        self._held.close()
        self._file = _SharedFileReference("", (0, 0))
        self._regions.clear()

    @property
    def size(self) -> int | None:
        """The bytes in the file; None if this process cannot open it."""
        with contextlib.suppress(OSError), self._file.open() as file:
            return file.seek(0, os.SEEK_END)

    def dumps(self, value: Any, pickler: Any = pickle.Pickler) -> bytes:
        """Return a pickle for ``pickle.loads``; ``pickler`` is the class that pickles all but the arrays."""
        file = io.BytesIO()
        self.dump(value, file, pickler)
        return file.getvalue()

    def dump(self, value: Any, file: Any, pickler: Any = pickle.Pickler) -> None:
        """Write the pickle of ``dumps`` to a file."""
        mixed: Any = type("Pickler", (_SharedArrayPicklerMixin, pickler), {})
        writer = mixed(file, pickle.HIGHEST_PROTOCOL)
        writer.reduce_array = self.reduce
        writer.dump(value)

    def reduce(self, value: Any) -> tuple[Any, ...] | None:
        """Return the answer of ``reducer_override`` for a large array or a tensor's storage; otherwise None."""
        if type(value) is np.ndarray and value.nbytes >= SMALLEST and not value.dtype.hasobject:
            order = "F" if value.flags.fnc else "C"
            region = self._find_or_append_region(value, lambda: value.ravel(order))
            return region and (
                _bytes_to_array,
                (region, value.dtype, value.shape, order, value.flags.writeable),
            )
        if type(value) is torch.TypedStorage:
            storage = value._untyped_storage
            if storage.device.type == "cpu" and storage.nbytes() >= SMALLEST:
                as_bytes = torch.empty(0, dtype=torch.uint8, device="cpu").set_(storage)
                # numpy() would forbid resizing the storage.
                region = self._find_or_append_region(storage, lambda: np.from_dlpack(as_bytes))
                return region and (_bytes_to_torch_storage, (region, value.dtype))
        return None

    def _find_or_append_region(self, owner: Any, flatten: Callable[[], np.ndarray]) -> _FileRegion | None:
        known = self._regions.get(id(owner))
        if known and known[0]() is owner:
            return known[1]
        with contextlib.suppress(OSError):
            region = self._file.append(flatten().view(np.uint8).data)
            self._regions[id(owner)] = weakref.ref(owner), region
            return region


def mapped_array_location(array: np.ndarray) -> tuple[Any, ...] | None:
    """Return where a mapped array lies in its file, which is the same in all processes; None for other arrays."""
    memory: Any = array
    while isinstance(memory, np.ndarray):
        memory = memory.base
    region = getattr(memory, "region", None)
    if not isinstance(region, _FileRegion):
        return None
    return region, array.ctypes.data - ctypes.addressof(memory), array.dtype, array.shape, array.strides


class _SharedArrayPicklerMixin:
    """Mixin for a pickler."""

    reduce_array: Callable[[Any], Any]

    def reducer_override(self, obj: Any) -> Any:
        """Leave all but large arrays to the pickler."""
        inherited = getattr(super(), "reducer_override", None)
        return self.reduce_array(obj) or (inherited(obj) if inherited else NotImplemented)


@dataclass(frozen=True)
class _SharedFileReference:
    path: str
    identity: tuple[int, int]

    def open(self) -> io.FileIO:
        if (
            _device_and_inode(self.path) != self.identity
        ):  # the numbers of processes and descriptors are reused
            raise FileNotFoundError("The job that shared these arrays has ended, or is on another machine.")
        return io.FileIO(self.path, "r+")

    def append(self, content: memoryview) -> _FileRegion:
        with self.open() as file:
            if not lock_file(file.fileno(), wait=True):
                raise OSError("The disk has no locks.")
            end = file.seek(0, os.SEEK_END)
            if end + 2 * len(content) > shutil.disk_usage(self.path).free:
                raise OSError("Half of the free space is left for results.")
            region = _FileRegion(self, file.seek(end + -end % mmap.PAGESIZE), len(content))
            try:
                while content:
                    content = content[file.write(content) :]
            except OSError:
                file.truncate(end)
                raise
            return region


def _device_and_inode(file: int | str) -> tuple[int, int]:
    facts = os.stat(file)
    return facts.st_dev, facts.st_ino


@dataclass(frozen=True)
class _FileRegion:
    """Unpickles as an array of its bytes."""

    file: _SharedFileReference
    offset: int
    size: int

    def __reduce__(self) -> tuple[Any, ...]:
        return _mmap_file_region, (self.file, self.offset, self.size)


def _mmap_file_region(shared: _SharedFileReference, offset: int, size: int) -> np.ndarray:
    access = mmap.PROT_READ | mmap.PROT_WRITE
    with shared.open() as file:
        address = _LIBC.mmap(None, size, access, mmap.MAP_PRIVATE, file.fileno(), offset)
        if address == -1:  # some file systems cannot map
            return np.fromfile(file, np.uint8, size, offset=offset)
    memory: Any = (ctypes.c_ubyte * size).from_address(address)
    memory.region = _FileRegion(shared, offset, size)
    weakref.finalize(memory, _LIBC.munmap, address, size).atexit = False
    return np.frombuffer(memory, np.uint8)


def _bytes_to_array(
    content: np.ndarray, dtype: Any, shape: Any, order: Any, is_writeable: bool
) -> np.ndarray:
    array = content.view(dtype).reshape(shape, order=order)
    array.flags.writeable = is_writeable
    return array


def _bytes_to_torch_storage(content: np.ndarray, dtype: torch.dtype) -> torch.TypedStorage:
    storage = torch.from_numpy(content).untyped_storage()
    return torch.TypedStorage(wrap_storage=storage, dtype=dtype, _internal=True)
