"""Per-client values that are labelled with client names, and fields that refer to clients by name."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence
from typing import Annotated, Any, Protocol

import numpy as np
from pydantic import Field


class ListsClients:
    """Marks a field that lists clients. A run gives the part their numbers, however they were written."""


ClientList = Annotated[tuple[Annotated[int, Field(ge=0)] | str, ...], ListsClients]
"""Some clients, by number or by name."""


class ClientNames(Protocol):
    """The names of a run's clients, for a topology whose nodes have names."""

    @property
    def lists(self) -> Sequence[Sequence[str]]:
        """The lists of names; empty if clients have none."""
        ...

    def label(self, client: int) -> str:
        """Return a client's name or number, for messages."""
        ...

    def rows_in(self, listed: Sequence[str]) -> np.ndarray | None:
        """Return each client's position among some names, or ``len(listed)``, [N]; None if they name no client."""
        ...


class Named:
    """A field's value with the names of its clients.

    It is the tuple or array that earlier releases kept, so that their records still fit. Copies of the part keep it.
    """

    client_names: tuple[str, ...] = ()

    def without_names(self) -> Any:
        """Return the plain value."""
        raise NotImplementedError


class NamedEntries(Named, tuple[Any, ...]):
    """An entry for each client."""

    @classmethod
    def of(cls, entries: Iterable[Any], names: Iterable[Any]) -> NamedEntries:
        """Return the entries with these names."""
        named = cls(entries)
        named.client_names = tuple(map(str, names))
        return named

    def without_names(self) -> tuple[Any, ...]:
        """Return the entries."""
        return tuple(self)


class NamedOwners(Named, np.ndarray):
    """The owner of each example, as its position in the names. Arrays that are computed from it have no names."""

    @classmethod
    def of(cls, owner_n: np.ndarray, names: Iterable[Any]) -> NamedOwners:
        """Return the owners with these names."""
        named = owner_n.view(cls)
        named.client_names = tuple(map(str, names))
        return named

    def without_names(self) -> np.ndarray:
        """Return the positions."""
        return np.asarray(self)

    def __reduce__(self) -> tuple[Any, ...]:
        return self.of, (self.without_names(), self.client_names)

    def __deepcopy__(self, memo: Any) -> NamedOwners:
        return self.of(self.without_names().copy(), self.client_names)


def client_names_of(value: Any) -> tuple[str, ...]:
    """Return the names that a value carries; () for none."""
    return value.client_names if isinstance(value, Named) else ()


def series_to_mapping(value: Any) -> Any:
    """Convert a Series of pandas to a mapping if its index says more than the positions; return others unchanged."""
    pandas = sys.modules.get("pandas")
    if not pandas or not isinstance(value, pandas.Series):
        return value
    index = value.index
    is_usable = index.is_unique and index.inferred_type in ("string", "integer", "categorical")
    if not is_usable or index.tolist() == list(range(len(index))):
        return value
    return dict(zip(index.tolist(), value.tolist(), strict=True))
