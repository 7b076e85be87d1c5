"""The user's own loaders, of which raysim reads only the lengths."""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import numpy as np
from torch.utils import data as torch_data

from raysim._clients.datasets.evaluation_sets import CLIENTS_TEST, VALIDATION
from raysim._clients.match_client_names import ClientRoster
from raysim._core.common.placeholder_data import Unread
from raysim._core.interfaces import Data, Dataset
from raysim._core.plugin import ConfigError, Count, Opaque, shown
from raysim._core.user_code.run_inputs import note_data
from raysim._core.values_by_client_name import series_to_mapping
from raysim.data.common.convert_to_numpy import to_owner_ids
from raysim.data.pytorch.client_datasets import call_seeded, is_dataset_factory, needs_argument
from raysim.data.pytorch.loader_index_ranges import GivenLoaders, LoaderSource, require_reusable
from raysim.data.pytorch.loader_sizes import stated_length

TEST_SOURCE = "Loaders.test"  # its name in the record of a run's inputs


@dataclass(frozen=True)
class Loaders(Data):
    """Your own loaders, for ``Local.train`` and ``Evaluation.function``. raysim reads only their lengths.

    Your functions get a ``DataLoader``, or any other object, as it is. A ``Dataset`` is put into a ``DataLoader`` with
    ``Local.batch_size``; so is a list or another object with an index, if that field is set. A loader's own random
    generators are seeded by client and round. A function of the client is called for every use, with the same random
    numbers. Streams without a length need ``sizes``. A loader's persistent workers last for one call only.

    A client's examples are those of its data set, or those that its sampler can draw; the rows of a tensor, array,
    table or list of batches; or the nodes of a single graph. For anything else, its ``len`` is taken as a guess.

    To choose a device and to estimate times on a GPU, raysim assumes that each weight is used once for an example. That
    underestimates convolutions and sequences, so set ``Placement.device`` for these.

    Args:
        train: a list with a loader for each client, a mapping from clients' names to them, or a function from a
            client's id to its loader; or one ``Dataset`` or ``DataLoader``, which the partition divides; or a function
            without arguments that returns one of these. None for programs without a data set.
        test: the loader that the global model is tested on, or a function without arguments that returns it.
        client_tests: each client's test loader, as a list, a mapping or a function. A client may have None.
        validation: likewise each client's validation loader.
        clients: the number of clients, whose ids count from 0, or a list of their ids. Functions of the client need it.
        sizes: each client's number of training examples, or one for all; they weight the clients. None counts the
            examples that each loader serves, and warns if that is a guess; without data it is 1.
        labels: the class of each example of a single data set, [n], for partitions by label. None takes its
            ``targets`` or ``labels``, or the second tensor of a ``TensorDataset``.

    Paper: Paszke et al., PyTorch: An Imperative Style, High-Performance Deep Learning Library, 2019,
    https://arxiv.org/abs/1912.01703
    """

    train: Annotated[Any, Opaque]
    test: Annotated[Any, Opaque] = None
    client_tests: Annotated[Any, Opaque] = None
    validation: Annotated[Any, Opaque] = None
    clients: Annotated[Any, Opaque] = None
    sizes: Count | tuple[Count, ...] | dict[str | int, Count] | None = None
    labels: Annotated[Any, Opaque] = None

    def __post_init__(self) -> None:
        """Keep a list as the test data, where other fields turn lists into tuples."""
        test = self.test
        object.__setattr__(self, "sizes", series_to_mapping(self.sizes))
        super().__post_init__()
        object.__setattr__(self, "test", test)

    def __hash__(self) -> int:
        return hash(type(self))  # lists and mappings of loaders have no hash

    def check(self) -> None:
        """Require one test loader, and the clients of a function."""
        test = self.test
        kinds = (torch_data.DataLoader, torch_data.Dataset)
        several = isinstance(test, tuple) and any(isinstance(each, kinds) for each in test)
        if (
            several
            or isinstance(test, (int, float, str))
            or (_is_loader_factory(test) and needs_argument(test))
        ):
            raise ConfigError(
                f"Loaders.test must be one loader, got {shown(test)}. Give the clients' own as Loaders.client_tests, "
                "or hold out a share with Evaluation.test."
            )
        require_reusable("Loaders.test", test)
        if self.train is None or _is_per_client_factory(self.train):
            self._client_ids()

    def load(self) -> Dataset:
        """Return a row of zeros for each example, with the loaders as ``items``."""
        train, names = self._training_source()
        held = {}
        for part, field in ((VALIDATION, "validation"), (CLIENTS_TEST, "client_tests")):
            if getattr(self, field) is not None:
                held[part] = self._loaders_in_training_order(field, names)
        n = int(train.start_N[-1])
        if names is not None and self.labels is not None:
            raise ConfigError("Loaders.labels is for one data set with a partition. Leave it out.")
        y_n = self._labels_for_partition(train[0], n) if names is None else np.zeros((n, 1), np.float32)
        tests = stated_length(_call_if_factory(self.test)) or 1
        tested = self.test is not None or self.train is None
        return Dataset(
            np.zeros((n, 1), np.float32),
            y_n,
            np.zeros((tests, 1), np.float32),
            np.zeros((tests, *y_n.shape[1:]), y_n.dtype),
            Unread(),
            int(y_n.max()) + 1,
            groups=None if names is None else np.repeat(np.arange(len(names)), train.sizes_N),
            owners=() if names is None or isinstance(names, range) else [str(name) for name in names],
            items=GivenLoaders(train, held),
            test_items=functools.partial(_open_test_loader, self.test) if tested else None,
        )

    def was_miscounted(self) -> bool:
        """Return whether some client's loader states another length than its number of examples."""
        items = self.load().items
        assert isinstance(items, GivenLoaders)
        for source in (items.train, *items.held.values()):
            for client, size in enumerate(source.found):
                if stated_length(source[client]) not in (None, size.examples):
                    return True
        return False

    def _client_ids(self) -> Sequence[Any]:
        ids = self.clients.tolist() if hasattr(self.clients, "tolist") else self.clients
        if type(ids) is int and ids > 0:
            return range(ids)
        if not isinstance(ids, (tuple, list, range)) or not ids or len(set(map(str, ids))) < len(ids):
            raise ConfigError(
                "With a function of the client, or without data, Loaders.clients must be the number of clients or a "
                f"list of their different ids, got {shown(self.clients)}."
            )
        return list(ids)

    def _training_source(self) -> tuple[LoaderSource, Sequence[Any] | None]:
        """Return the training loaders and the clients' names; None for one data set."""
        given = self.train if _is_per_client_factory(self.train) else _call_if_factory(self.train)
        sizes = self.sizes
        if self.train is None:
            names = self._client_ids()
            given = [None] * len(names)
            sizes = sizes or 1
        elif _is_loader_factory(given):
            names = self._client_ids()
        elif isinstance(given, (list, tuple, Mapping)):
            names = _client_names(given)
            given = [given[name] for name in names]
            if self.clients is not None and len(self._client_ids()) != len(names):
                raise ConfigError(f"Loaders.train has {len(names)} loaders, so leave Loaders.clients out.")
        elif given is None or isinstance(given, (str, int, float)):
            raise ConfigError(
                f"Loaders.train must be loaders or a function that returns them, got {shown(given)}."
            )
        elif sizes is not None:
            raise ConfigError(
                "Loaders.sizes needs a loader for each client. With one data set, leave it out."
            )
        else:
            return LoaderSource("train", [given], range(1)), None
        if not names or "train" in map(str, names):
            raise ConfigError(
                f"Loaders.train must have a loader for each client, but its keys are {list(names)}."
            )
        if isinstance(sizes, dict):
            roster = ClientRoster.from_training_clients(np.ones(len(names), bool), list(map(str, names)))
            sizes = tuple(roster.in_order(sizes, "Loaders.sizes"))
        if isinstance(sizes, tuple) and len(sizes) != len(names):
            raise ConfigError(f"Loaders.sizes has {len(sizes)} numbers for {len(names)} clients.")
        return LoaderSource("train", given, names, sizes), names

    def _loaders_in_training_order(self, field: str, names: Sequence[Any] | None) -> LoaderSource:
        """Return the loaders of a field in the order of the training loaders."""
        given = getattr(self, field)
        if _is_per_client_factory(given):
            return LoaderSource(field, given, names or self._client_ids())
        given = _call_if_factory(given)
        if not isinstance(given, (list, tuple, Mapping)):
            raise ConfigError(
                f"Loaders.{field} must be a list, a mapping or a function of the client, got {shown(given)}."
            )
        names = names or _client_names(given)
        if isinstance(given, Mapping):
            if unknown := set(given) - set(names):
                raise ConfigError(
                    f"Loaders.{field} has the client {min(map(repr, unknown))}, but Loaders.train does not."
                )
            given = [given.get(name) for name in names]
        if len(given) != len(names):
            raise ConfigError(f"Loaders.{field} has {len(given)} loaders for {len(names)} clients.")
        return LoaderSource(field, given, names)

    def _labels_for_partition(self, data: Any, n: int) -> np.ndarray:
        """Return classes from 0, [n]; or zeros [n, 1], which partitions by label refuse."""
        if self.labels is not None:
            return to_owner_ids(self.labels, n, "Loaders.labels")
        y_n = _labels_from_attribute(data.dataset if isinstance(data, torch_data.DataLoader) else data)
        if y_n is None or len(y_n) != n:
            return np.zeros((n, 1), np.float32)
        return to_owner_ids(y_n, n)


def _is_loader_factory(value: Any) -> bool:
    """Return whether a value is a function or class that makes loaders."""
    return is_dataset_factory(value) and (isinstance(value, type) or not hasattr(value, "__iter__"))


def _is_per_client_factory(value: Any) -> bool:
    return _is_loader_factory(value) and needs_argument(value)


def _call_if_factory(value: Any) -> Any:
    return call_seeded(value) if _is_loader_factory(value) else value


def _open_test_loader(test: Any) -> Any:
    loader = _call_if_factory(test)
    note_data(TEST_SOURCE, 0, loader)
    return loader


def _client_names(loaders: Any) -> Sequence[Any]:
    numbers = range(len(loaders))
    return list(loaders) if isinstance(loaders, Mapping) and set(loaders) != set(numbers) else numbers


def _labels_from_attribute(data: Any) -> np.ndarray | None:
    """Return the classes that a data set has as an attribute, [n]."""
    if isinstance(data, torch_data.Subset):
        y_n = _labels_from_attribute(data.dataset)
        return None if y_n is None else y_n[np.asarray(data.indices)]
    labels = getattr(data, "targets", getattr(data, "labels", None))
    if isinstance(data, torch_data.TensorDataset) and len(data.tensors) > 1:
        labels = data.tensors[1]
    try:
        y_n = np.asarray(labels)
    except (TypeError, ValueError, RuntimeError):  # such as boxes, whose number differs
        return None
    return y_n if y_n.shape == (stated_length(data),) and y_n.dtype.kind in "iu" else None
