"""Tells which examples of a user's loaders are the same, without calling their data sets."""

from __future__ import annotations

from collections.abc import Mapping, Sized
from typing import Any

import numpy as np
import torch
from torch.utils import data as torch_data

from raysim.data.common.duplicate_rows import hash_rows

_NONE = np.empty(0, np.uint64)
_WHOLE = (torch_data.SequentialSampler, torch_data.RandomSampler)
_DTYPES = (torch.float32, torch.float64, torch.int64, torch.int32, torch.uint8, torch.bool)


def example_identity_keys(given: Any, known: dict[int, np.ndarray]) -> np.ndarray:
    """Return a key for each example of some loaders or data sets, uint64; none for those of functions or streams.

    Rows of tensors are known by their values, and other examples by their data set and their position in it.

    Args:
        given: a loader, a data set, or a list or mapping of these.
        known: the keys of data sets by id, since many clients may share one. New ones are added.
    """
    if isinstance(given, torch_data.DataLoader):
        sampler = getattr(given.batch_sampler, "sampler", None)
        if isinstance(sampler, torch_data.SubsetRandomSampler):
            return _keys_at_indices(example_identity_keys(given.dataset, known), sampler.indices)
        return example_identity_keys(given.dataset, known) if type(sampler) in _WHOLE else _NONE
    if isinstance(given, torch_data.Dataset):
        if id(given) not in known:
            known[id(given)] = _keys_of_data_set(given, known)
        return known[id(given)]
    parts = (
        given.values() if isinstance(given, Mapping) else given if isinstance(given, (list, tuple)) else ()
    )
    sets = (part for part in parts if isinstance(part, (torch_data.DataLoader, torch_data.Dataset)))
    return np.concatenate([_NONE, *(example_identity_keys(part, known) for part in sets)])


def _keys_of_data_set(given: Any, known: dict[int, np.ndarray]) -> np.ndarray:
    if type(given) is torch_data.Subset:
        return _keys_at_indices(example_identity_keys(given.dataset, known), given.indices)
    if type(given) is torch_data.ConcatDataset:
        keys = example_identity_keys(given.datasets, known)
        return keys if len(keys) == len(given) else _NONE
    is_plain = lambda t: (
        type(t) is torch.Tensor and t.is_cpu and t.layout == torch.strided and t.dtype in _DTYPES
    )
    if type(given) is torch_data.TensorDataset and all(map(is_plain, given.tensors)):
        return hash_rows(tensor.detach().numpy() for tensor in given.tensors)
    if isinstance(given, torch_data.IterableDataset) or not isinstance(given, Sized):
        return _NONE
    return np.arange(len(given), dtype=np.uint64) + np.uint64(len(known) << 40)


def _keys_at_indices(keys: np.ndarray, indices: Any) -> np.ndarray:
    """Return the keys at some positions; none if these are no positions, which the user's data set may allow."""
    at = np.asarray(indices.cpu() if isinstance(indices, torch.Tensor) else indices)
    return keys[at] if at.ndim == 1 and at.dtype.kind in "iu" and (np.abs(at) < len(keys)).all() else _NONE
