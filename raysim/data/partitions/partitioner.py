"""Partitioners of Flower Datasets as partitions. They are known by their methods; nothing of Flower is imported."""

from __future__ import annotations

import copy
from dataclasses import dataclass
from typing import Annotated, Any

import numpy as np

from raysim._clients.datasets.file_array import LazyArray
from raysim._core.callable_components import Called
from raysim._core.interfaces import Dataset, Partition
from raysim._core.plugin import ConfigError, Opaque
from raysim.data.common.optional_packages import import_optional

_POSITION = "position in raysim"
_USUAL = {"y_train": "label", "groups": "client"}  # names of columns in data that give them none


def is_partitioner(thing: Any) -> bool:
    """Return whether a class has the interface of a partitioner."""
    return isinstance(thing, type) and hasattr(thing, "load_partition") and not issubclass(thing, Partition)


def as_partition(value: Any) -> Any:
    """Convert a partitioner to a partition; return other values unchanged."""
    # A copy, since the user's own may be given a data set later.
    return Partitioner(_copy_unused_partitioner(value)) if is_partitioner(type(value)) else value


@dataclass(frozen=True, eq=False)
class Partitioner(Partition):
    """A partitioner that was built in Python. Its own seed counts, not the experiment's."""

    partitioner: Annotated[Any, Opaque]

    def split(self, data: Dataset, seed: int) -> list[np.ndarray]:
        """Return the examples of each of its partitions."""
        return _run_partitioner(_copy_unused_partitioner(self.partitioner), data)


class OwnPartitioner(Called, Partition):
    """Base class of partitions that build a partitioner, whose parameters become the fields."""

    def split(self, data: Dataset, seed: int) -> list[np.ndarray]:
        """Return the examples of each of its partitions."""
        try:
            partitioner = self.call()
        except (TypeError, ValueError) as error:
            raise ConfigError(f"{type(self).__name__} refuses its fields: {error}") from error
        return _run_partitioner(partitioner, data)


def _copy_unused_partitioner(partitioner: Any) -> Any:
    if getattr(partitioner, "is_dataset_assigned", bool)():
        raise ConfigError(
            f"This {type(partitioner).__name__} already has a data set, and cannot be given another. Build a new one "
            "for Simulation.partition, or give its partitions as the data: [p.load_partition(i) for i in "
            "range(p.num_partitions)]."
        )
    return copy.deepcopy(partitioner)


def _run_partitioner(partitioner: Any, data: Dataset) -> list[np.ndarray]:
    """Let the partitioner split a table of the examples' positions, targets and owners."""
    name, columns = type(partitioner).__name__, _partitioner_columns(data)
    table = {_POSITION: np.arange(len(data.y_train))} | {n: values for n, (_, values) in columns.items()}
    partitioner.dataset = import_optional("datasets", "hf").Dataset.from_dict(table)
    try:
        parts = (partitioner.load_partition(i) for i in range(partitioner.num_partitions))
        shares = [np.array(part[:][_POSITION], np.int64) for part in parts]
    except (KeyError, ValueError, TypeError, IndexError) as error:
        known = " and ".join(f"{column!r} ({what})" for column, (what, _) in columns.items()) or "no column"
        raise ConfigError(
            f"{name} cannot split these data: {str(error).replace(_POSITION, 'position')} It can partition by {known}."
        ) from error
    if not shares or np.bincount(np.concatenate(shares), minlength=1).max() > 1:
        raise ConfigError(f"{name} must make at least one partition, and give no example to several clients.")
    return shares


def _partitioner_columns(data: Dataset) -> dict[str, tuple[str, np.ndarray]]:
    """Return what each column is, and its values. Words are numbers in the same order, which splits them alike."""
    y, names = data.y_train, _USUAL | {field: name for name, field in data.columns.items()}
    columns = {} if data.groups is None else {names["groups"]: ("the owners", data.groups)}
    if y.size == len(y) and not isinstance(y, LazyArray):
        columns[names["y_train"]] = "the targets", y.reshape(-1)
    return columns
