"""Arrays in files as a data set that may be larger than memory."""

from __future__ import annotations

import functools
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from raysim._clients.datasets.file_array import FileArray, memmap_as_file_array
from raysim._clients.datasets.row_file_reader import FixedPathResolver
from raysim._core.files.check_folder_names import expand_user_path
from raysim._core.files.path_fields import PathText, require_existing_file
from raysim._core.interfaces import Data, DataError, Dataset
from raysim._core.plugin import ConfigError, Count
from raysim.data.arrays import Arrays
from raysim.data.augmentations.augmentation import Augmentation, with_augmentation
from raysim.data.common.npy_cache import Name, PlainCopy
from raysim.data.common.unused_input_warning import record_input_usage


@dataclass(frozen=True)
class OnDisk(Data):
    """Data larger than memory: inputs stay in their files, and rows are prefetched for each batch.

    Arrays are treated as by ``Arrays``. Files are .npy (``np.save``, or ``np.lib.format.open_memmap`` for large ones),
    .zarr, .parquet or .arrow, given as paths or URLs. Local .npy files are read in place; on a cluster, every machine
    needs them at the same path. For URLs and the other formats, which cannot be read row by row, every machine makes an
    .npy copy once, in ``~/.cache/raysim/data`` or the folder in the environment variable RAYSIM_DATA_CACHE. Targets and
    owners are kept in memory.

    Args:
        x_train: file with the training inputs, [n, ...].
        y_train: file with their labels or targets; it may be the same file.
        x_test: file with the test inputs.
        y_test: file with their labels or targets.
        groups: file with the natural owner of each training example, [n] integers; None for none.
        x: name of the inputs, if files hold several arrays or columns; a list of columns gives [n, columns].
        y: name of the targets in such files.
        owner: name of the owners in such files.
        normalize: standardise bytes by the training set's mean and standard deviation; floats are never changed.
        classes: number of classes, if larger than the largest label plus 1.
        augment: random image augmentations for training, such as [RandomResizedCrop, RandomFlip].

    Paper: none. Your own data.
    """

    x_train: PathText
    y_train: PathText
    x_test: PathText
    y_test: PathText
    groups: PathText | None = None
    x: str | tuple[str, ...] = ""
    y: str = ""
    owner: str = ""
    normalize: bool = True
    classes: Count | None = None
    augment: tuple[Augmentation, ...] = ()

    def load(self) -> Dataset:
        """Open the inputs, and read the targets."""
        x_train, x_test = (_open(path, self.x) for path in (self.x_train, self.x_test))
        y_train, y_test = (_load_into_memory(path, self.y) for path in (self.y_train, self.y_test))
        groups = None if self.groups is None else _load_into_memory(self.groups, self.owner)
        try:
            arrays = Arrays(
                x_train, y_train, x_test, y_test, groups, classes=self.classes, normalize=self.normalize
            )
        except ConfigError as error:
            raise DataError(str(error).replace("Arrays.", "OnDisk.")) from None
        dataset = with_augmentation(arrays.load(), self.augment)
        return record_input_usage(dataset, self.x_train, "rows", len(x_train) + len(x_test))


def _local_path_getter(path: str, name: Name) -> FixedPathResolver | PlainCopy:
    """Return a callable that gives the path of an .npy file on each machine."""
    if path.lower().endswith(".npy") and "://" not in path:
        file = require_existing_file(path, "Write one with np.save, or np.lib.format.open_memmap.")
        return FixedPathResolver(str(file.absolute()))
    return PlainCopy(path if "://" in path else str(expand_user_path(path).absolute()), name)


def _open(path: str, name: Name) -> FileArray:
    """Open the array at a path or URL without reading it."""
    place = _local_path_getter(path, name)
    facts = place().stat()
    array = _cached_file_array(place, (facts.st_ino, facts.st_size, facts.st_mtime_ns))
    if array is None:
        raise DataError(
            f"{path} holds no numbers, no examples, or an array that is not in C order. Write it again with "
            "np.save(path, np.ascontiguousarray(x))."
        )
    return array


@functools.lru_cache(maxsize=8)
def _cached_file_array(place: FixedPathResolver | PlainCopy, version: tuple[int, ...]) -> FileArray | None:
    """Return the same object until the file changes, since it caches what was computed from all rows."""
    return memmap_as_file_array(_memory_map_npy(place()), place)


def _load_into_memory(path: str, name: str) -> np.ndarray:
    return np.array(_memory_map_npy(_local_path_getter(path, name)()))


def _memory_map_npy(file: Path) -> np.ndarray:
    try:
        return np.load(file, mmap_mode="r", allow_pickle=False)
    except (ValueError, OSError, EOFError) as error:
        raise DataError(
            f"{file} is not an .npy file of plain numbers ({error}). Write it with np.save."
        ) from None
