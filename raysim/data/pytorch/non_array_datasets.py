"""Passes PyTorch data sets whose items cannot become arrays to the training function, as ``Loaders`` does."""

from __future__ import annotations

from dataclasses import replace

from torch.utils.data import Subset

from raysim._core.common.placeholder_data import Unread
from raysim._core.interfaces import Data, Dataset
from raysim.data.common.convert_to_numpy import to_owner_ids
from raysim.data.loaders import Loaders
from raysim.data.pytorch.client_datasets import (
    call_seeded,
    is_dataset_collection,
    is_dataset_factory,
    needs_argument,
)
from raysim.data.torch_dataset import TorchDataset
from raysim.data.user_data import OwnData, as_data


def fall_back_to_loaders(data: Data, error: Exception) -> Dataset | None:
    """Return data that failed to load, without reading their items; None if they are no data sets of PyTorch.

    Args:
        data: the experiment's.
        error: why they failed.
    """
    given = as_data(data.call()) if isinstance(data, OwnData) else data
    if type(given) is not TorchDataset or given.x or given.y or given.classes:  # these ask for arrays
        return None
    reason = f"raysim cannot make arrays of the items ({str(error).rstrip('.')})."
    test = _as_loaders_field(given.test)
    if isinstance(test, float):
        reason += " No share of them is held out for tests."
        test = None
    train = _as_loaders_field(given.train)
    by_client = is_dataset_collection(test) or is_dataset_factory(test)
    dataset = Loaders(
        train,
        None if by_client else test,
        test if by_client else None,
        clients=given.clients if is_dataset_factory(train) else None,
        sizes=given.sizes,
    ).load()
    if given.clients is not None and dataset.groups is None:
        dataset = replace(dataset, groups=to_owner_ids(given.clients, len(dataset.y_train)))
    return replace(dataset, loss=Unread(reason))


def _as_loaders_field(value: object) -> object:
    """Convert a field of ``TorchDataset`` to one of ``Loaders``, which takes no plain list as a data set."""
    if callable(value) and is_dataset_factory(value):
        return value if needs_argument(value) else _as_loaders_field(call_seeded(value))
    if isinstance(value, dict):
        return {name: _as_loaders_field(each) for name, each in value.items()}
    if isinstance(value, (list, tuple)):
        return (
            list(map(_as_loaders_field, value))
            if is_dataset_collection(value)
            else Subset(value, range(len(value)))  # type: ignore[arg-type]
        )
    return value
