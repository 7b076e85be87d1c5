"""How many examples of its data set a ``DataLoader`` serves. Only indices are drawn, and no item is read."""

from __future__ import annotations

import copy
import itertools
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils import data as torch_data

from raysim._clients.hardware import global_random_generators
from raysim._clients.user_training.loaders_for_functions import length_of

_QUIET = 32  # passes of a random sampler without a new example, after which it has shown all
_MOST_PASSES = 1024
_MOST_INDICES = 1 << 22


def count_served_examples(loader: torch_data.DataLoader) -> int | None:
    """Return the number of examples that a loader draws from; None if that cannot be found out."""
    if isinstance(loader.dataset, torch_data.IterableDataset):
        return length_of(loader.dataset)
    sampler: Any = loader.sampler if loader.batch_sampler is None else loader.batch_sampler
    if type(sampler) is torch_data.BatchSampler:
        sampler = sampler.sampler
        if _has_index_list(sampler):
            return len(sampler)
    if type(sampler) in (torch_data.SequentialSampler, torch_data.RandomSampler):
        return length_of(sampler.data_source)
    if type(sampler) is torch_data.WeightedRandomSampler:
        return int(torch.count_nonzero(sampler.weights))
    if isinstance(sampler, (torch_data.SubsetRandomSampler, torch_data.DistributedSampler)):
        return len(sampler)
    try:
        with global_random_generators.seed_generators_inside("sampler"):
            return _count_distinct_indices(
                _copy_sampler_sharing_data(sampler, loader.dataset), length_of(loader.dataset)
            )
    except Exception:  # it cannot be copied, or yields something else than indices
        return None


def _has_index_list(sampler: Any) -> bool:
    """Return whether a sampler of single examples is a list of them, or has one."""
    listed = getattr(sampler, "indices", sampler)
    return isinstance(listed, (Sequence, np.ndarray, Tensor)) and len(listed) == length_of(sampler)


def _copy_sampler_sharing_data(sampler: Any, data: Any) -> Any:
    """Return a copy of a sampler that shares the data set. A pass may change a sampler, such as its order."""
    shared = (data, *getattr(data, "__dict__", {}).values())
    large = {
        id(part): part for part in shared if not isinstance(part, list)
    }  # a list may be shuffled in place
    return copy.deepcopy(sampler, large)


def _count_distinct_indices(sampler: Any, available: int | None) -> int | None:
    """Return how many different indices a sampler yields in any number of passes; None if they do not end."""
    found: set[Any] = set()
    drawn = last_new = 0
    longest = 4 * available if available else _MOST_INDICES  # a pass may be endless
    for number in range(_MOST_PASSES):
        if hasattr(sampler, "set_epoch"):
            sampler.set_epoch(number)
        indices = list(itertools.islice(_flatten_indices(iter(sampler)), longest))
        if not found.issuperset(indices):
            found.update(indices)
            last_new = number
        drawn += len(indices)
        repeats = len(set(indices)) == len(found) > _QUIET and not last_new  # too many to be chance
        if len(found) == available or number - last_new >= (1 if repeats else _QUIET):
            return len(found)
        if number and drawn > _MOST_INDICES:
            break
    return None


def _flatten_indices(entries: Iterator[Any]) -> Iterator[int | str]:
    """Yield the indices in a sampler's entries, which are indices or batches of them.

    Raises:
        AttributeError: an entry is something else, such as a pair of an index and a resolution.
    """
    for entry in entries:
        plain = entry.tolist() if hasattr(entry, "tolist") else entry
        for index in plain if isinstance(plain, (list, range)) else [plain]:
            yield index if isinstance(index, str) else index.__index__()
