"""Names of clients: those of their owners in the data, or the keys of the partition."""

from __future__ import annotations

import functools
from collections.abc import Callable

import numpy as np

from raysim._clients.client_blocks import Shards
from raysim._clients.datasets.evaluation_sets import UNSEEN
from raysim._clients.match_client_names import ClientRoster, Names
from raysim._core.interfaces import Dataset


def client_names(dataset: Dataset, shards: Shards) -> np.ndarray | None:
    """Return the clients' names, [N]; None if they have none.

    Args:
        dataset: the data, sorted by client.
        shards: the clients' examples.
    """
    names_N = client_names_from_owners(dataset, shards)
    if names_N is None or (shards.names_N is not None and len(set(names_N)) < len(names_N)):
        return shards.names_N
    return names_N


def client_names_from_owners(dataset: Dataset, shards: Shards) -> np.ndarray | None:
    """Return the same, but only if each client is one owner in the data."""
    owner_N = _owner_of_each_client(dataset, shards) if len(dataset.owners) else None
    return None if owner_N is None else np.array(dataset.owners, object)[owner_N]


def build_client_roster(dataset: Dataset, shards: Shards, trains_M: np.ndarray) -> ClientRoster:
    """Return all names by which parts may refer to the clients of the partition, of which these train."""
    return ClientRoster(trains_M, functools.partial(_alternative_name_lists, dataset, shards, trains_M))


def _alternative_name_lists(dataset: Dataset, shards: Shards, trains_M: np.ndarray) -> list[Names]:
    def invent_names(part: Shards) -> np.ndarray | None:
        owner_N = _owner_of_each_client(dataset, part)
        return None if owner_N is None else np.array([f"owner {i}" for i in owner_N], object)

    ways: list[Callable[[Shards], np.ndarray | None]] = [
        functools.partial(client_names, dataset),
        lambda part: part.names_N,
        functools.partial(client_names_from_owners, dataset),
        invent_names,
    ]
    lists: list[Names] = []
    for names_in in ways:
        names_N = names_in(shards)
        if names_N is None:
            continue
        names_M = np.full(len(trains_M), "", object)
        names_M[trains_M] = names_N
        if UNSEEN in shards.held and (unseen := names_in(shards.held[UNSEEN])) is not None:
            names_M[~trains_M] = unseen
        if (names := [str(name) for name in names_M]) not in lists:
            lists.append(names)
    return lists


def _owner_of_each_client(dataset: Dataset, shards: Shards) -> np.ndarray | None:
    """Return the owner of each client's examples, [N]; None unless each has one."""
    if dataset.groups is None or shards.sharing:
        return None
    owner_N = dataset.groups[shards.start_N[:-1]]
    alone = np.repeat(owner_N, shards.sizes_N) == dataset.groups[shards.start_N[0] : shards.start_N[-1]]
    return owner_N if alone.all() else None
