"""Load an experiment's data: check the memory it needs and the arrays of users' own classes, and order examples."""

from __future__ import annotations

import dataclasses
import math
from contextlib import nullcontext
from typing import Any

import numpy as np

from raysim._clients.datasets.file_array import (
    AnyArray,
    CorpusArray,
    FileArray,
    LazyArray,
    memmap_as_file_array,
)
from raysim._clients.datasets.lazy_permutation import AnyOrder
from raysim._clients.hardware import global_random_generators, memory_estimate
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._core.common.ownership import is_built_in
from raysim._core.common.placeholder_data import require_real_arrays
from raysim._core.files import job_input_cache
from raysim._core.interfaces import Data, Dataset, Loss
from raysim._core.losses import OwnLoss, Standardized, name_of
from raysim._core.plugin import ConfigError, shown
from raysim.data.common.convert_to_numpy import require_finite, to_numeric_array
from raysim.data.common.job_data_cache import (
    can_share,
    content_cache_key,
    is_worth_sharing,
    read_consistently_in_job,
)
from raysim.data.common.public_encoding import Protected, is_run_private, load_protecting

PIECE = 1 << 22  # numbers moved at once; small compared with the data
LONG_ROW = 2048  # bytes from which a call for each row is faster than strips of columns
_MADE = 16  # peak bytes per number that a data set computes


def load(data: Data, loss: Loss | None = None) -> Dataset:
    """Load the data and apply the loss to it.

    Args:
        data: one of raysim's data sets, or an object of a user's class.
        loss: replaces the data's own loss; None keeps that.

    Raises:
        ConfigError: there is not enough memory, a user's class returns no valid ``Dataset``, or the loss does not fit
            the targets.
        DataError: files are missing or invalid.
    """
    return with_loss(read(data), loss, type(data).__name__)


@use_torch_defaults()
def read(data: Data, protected: Protected = "nothing") -> Dataset:
    """Load and check the data, without applying a loss; see ``load``. No encoding comes from ``protected`` examples."""
    way = "within a private run's data" if is_run_private() else protected
    way += getattr(data, "carried_encoding", "")
    return read_consistently_in_job(
        data, lambda: load_protecting(protected, lambda: _load_and_check(data)), way
    )


def _load_and_check(data: Data) -> Dataset:
    what, advice = f"The data {type(data).__name__}", "Use fewer or smaller examples."
    memory_estimate.require_enough_memory(what, _MADE * data.numbers(), advice)
    # The data are read again to resume, and on workers. They are the same for all of a job's seeds.
    seeded = (
        global_random_generators.seed_generators_inside("data") if _is_user_defined(data) else nullcontext()
    )
    with memory_estimate.explain_out_of_memory(what, advice), seeded:
        dataset = data.load()
    return (
        check_dataset(dataset, type(data).__name__)
        if _is_user_defined(data)
        else _with_column_names(dataset, data)
    )


def _with_column_names(dataset: Dataset, data: Data) -> Dataset:
    """Add the names of columns, which all of raysim's sources that have any take as ``y`` and ``clients``."""
    names = {"y_train": getattr(data, "y", None), "groups": getattr(data, "clients", None)}
    columns = {name: field for field, name in names.items() if name and isinstance(name, str)}
    return dataclasses.replace(dataset, columns=columns) if columns else dataset


def with_loss(dataset: Dataset, loss: Loss | None, name: str) -> Dataset:
    """Return the data with a loss applied to them.

    Args:
        dataset: the data.
        loss: replaces the data's own loss; None keeps that.
        name: the data's class name, for messages.
    """
    if loss is not None:
        require_real_arrays(dataset, "Simulation.loss")
        dataset = _replace_loss(dataset, loss, name)
    return dataset.loss.applied_to(dataset)


def _replace_loss(dataset: Dataset, loss: Loss, name: str) -> Dataset:
    """Replace the loss; the minimiser is then unknown."""
    labels = dataset.y_train.dtype.kind != "f"
    if isinstance(loss, OwnLoss):
        loss = dataclasses.replace(loss, labels=labels)
    if loss.outputs_per_class is (not labels):
        needs, has = "labels of classes", "real numbers"
        needs, has = (has, needs) if labels else (needs, has)
        fits = "CrossEntropy, LabelSmoothing or Focal" if labels else "SquaredError or Huber"
        raise ConfigError(
            f"Simulation.loss is {name_of(loss)}, which needs targets that are {needs}, but those of {name} are {has}. "
            f"Use {fits}, or leave loss out for the data's own."
        )
    if isinstance(dataset.loss, Standardized):
        if loss.of_network:
            raise ConfigError(
                f"Simulation.loss is {name_of(loss)}, which the network computes itself, so it cannot use the "
                f"standardised targets of {name}. Leave out the loss or standardize_y."
            )
        if loss.of_batch:
            raise ConfigError(
                f"Simulation.loss is {name_of(loss)}, which would see the targets of {name} in another unit than the "
                "outputs. Leave out the loss or standardize_y."
            )
        applied = loss.applied_to(dataclasses.replace(dataset, loss=loss))  # unreduces torch's modules
        loss = dataclasses.replace(dataset.loss, loss=applied.loss)
    return dataclasses.replace(dataset, loss=loss, optimum=None)


def _is_user_defined(data: Data) -> bool:
    """Return whether the class is a user's. Raysim's own classes return new arrays from every ``load``."""
    return not is_built_in(type(data))


def check_dataset(dataset: Any, name: str) -> Dataset:
    """Return a user's data set with arrays that torch can read, floats in single precision.

    The given arrays are not changed. Inputs mapped from a file stay on disk.

    Args:
        dataset: the result of ``load()``.
        name: the data's class name, for messages.

    Raises:
        ConfigError: the result is not a ``Dataset``, has no ``Loss``, or inputs, targets and owners do not match.
    """
    if not isinstance(dataset, Dataset):
        raise ConfigError(f"{name}.load must return a raysim.parts.Dataset, got {shown(dataset)}.")
    if not isinstance(dataset.loss, Loss):
        raise ConfigError(
            f"{name}.load gives the loss {shown(dataset.loss)}, which is not a raysim.parts.Loss. Use "
            "CrossEntropy() or SquaredError() of raysim.losses, or OwnLoss(function)."
        )
    parts = {
        part: _to_torch_readable(f"{name}: {part}", getattr(dataset, part), may_stay=part.startswith("x"))
        for part in ("x_train", "y_train", "x_test", "y_test", "groups")
        if getattr(dataset, part) is not None
    }
    for beside, part in (("y_train", "x_train"), ("y_test", "x_test"), ("groups", "x_train")):
        if beside in parts and len(parts[beside]) != len(parts[part]):
            raise ConfigError(
                f"{name}: {beside} has {len(parts[beside])} rows, and {part} has {len(parts[part])}. Both need one "
                "per example."
            )
    width = sum(math.prod(given.shape) for given in dataset.inputs)
    for part in ("x_train", "x_test"):
        if dataset.inputs and parts[part].shape[1:] != (width,):
            raise ConfigError(
                f"{name}: {part} has {parts[part].shape[1]} columns, and its inputs "
                f"{', '.join(given.name for given in dataset.inputs)} take {width}. Create both with "
                "raysim._clients.neural_network.pack_multiple_inputs.pack."
            )
    return dataclasses.replace(dataset, **parts)


def _to_torch_readable(name: str, value: Any, may_stay: bool) -> AnyArray:
    """Return an array in native byte order without negative strides, or one that stays on disk."""
    if isinstance(value, LazyArray):  # its rows are checked when they are read
        return value
    on_disk = memmap_as_file_array(value) if may_stay else None
    if on_disk is None:
        array = to_numeric_array(name, value)
    else:
        array = on_disk
        require_finite(name, array)
    if array.ndim == 0 or len(array) == 0:
        raise ConfigError(
            f"{name} must hold at least one example, examples along the first axis, got shape {array.shape}. Without a "
            "test set, hold out some training examples."
        )
    dtype = np.dtype(np.float32) if array.dtype.kind == "f" else array.dtype.newbyteorder("=")
    array = array.astype(dtype, copy=False)
    return array if isinstance(array, FileArray) or min(array.strides, default=0) >= 0 else array.copy()


def reorder_examples(dataset: Dataset, order: AnyOrder, data: Data, source: Any = None) -> Dataset:
    """Return the data with its training examples in this order.

    They are moved in place if no example is left out and the arrays are not shared. Files on disk are not rewritten,
    only read in this order. A job's workers share one copy for each order. They find it by ``source``, the parts that
    decide the arrays, or else by the arrays' content.
    """
    old = dataset.x_train, dataset.y_train
    if isinstance(old[0], CorpusArray) and isinstance(old[1], CorpusArray) and dataset.groups is None:
        return dataclasses.replace(dataset, x_train=old[0].reordered(order), y_train=old[1].reordered(order))
    order = np.asarray(order)
    if len(order) == len(old[0]) and (np.diff(order) == 1).all():
        return dataset
    free = not _is_user_defined(data) and len(order) == len(old[0])
    name = None
    kept = job_input_cache.CURRENT.get()
    if kept and kept.is_in_worker and is_worth_sharing(list(old)) and 2 * len(order) > len(old[0]):
        name = (source and content_cache_key("order", source, order)) or content_cache_key(
            "order", old, order
        )
    x, y = job_input_cache.compute_once_per_job(
        name,
        lambda: [_reorder_rows(a, order, free and _can_reorder_in_place(a, dataset)) for a in old],
        can_share,
    )
    groups = None if dataset.groups is None else dataset.groups[order]
    return dataclasses.replace(dataset, x_train=x, y_train=y, groups=groups)


def _reorder_rows(array: AnyArray, order: np.ndarray, free: bool) -> AnyArray:
    if isinstance(array, FileArray):
        return array.reordered(order)
    return _reorder_in_place(array, order) if free else array[order]


def _can_reorder_in_place(array: AnyArray, dataset: Dataset) -> bool:
    tests = [a for a in (dataset.x_test, dataset.y_test) if isinstance(a, np.ndarray)]
    return (
        isinstance(array, np.ndarray)
        and array.flags.writeable
        and array.flags.c_contiguous
        and not any(np.may_share_memory(array, t) for t in tests)
    )


def _permute_rows_by_cycles(rows: np.ndarray, sources: list[int]) -> None:
    """Give row i the numbers of row ``sources[i]``, for a permutation, which is used up."""
    for first in range(len(rows)):
        if sources[first] == first:
            continue
        saved = rows[first].copy()
        i = first
        while (source := sources[i]) != i:
            rows[i] = saved if source == first else rows[source]
            sources[i] = i
            i = source


def _reorder_in_place(array: np.ndarray, order: np.ndarray) -> np.ndarray:
    """Reorder rows in place, a strip of columns at a time, which needs little extra memory."""
    rows = array.reshape(len(array), -1)
    if rows[0].nbytes >= LONG_ROW and np.array_equal(np.sort(order), np.arange(len(rows))):
        _permute_rows_by_cycles(rows, order.tolist())
        return array
    width = max(1, min(16, rows.shape[1] // 4), PIECE // len(rows))
    for a in range(0, rows.shape[1], width):
        rows[:, a : a + width] = rows[order, a : a + width]
    return array
