"""Presents the state stores of several kinds of client as one, for checkpoints and moves between workers."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar

import numpy as np
from torch import Tensor

from raysim._clients.rows.client_state_store import ClientRowStore, Kept

T = TypeVar("T")


def checkpoint_row_name(kind: int, name: str) -> str:
    """Return the name under which a checkpoint has the rows of a kind."""
    return f"kind {kind}/{name}"


class KindRows(ClientRowStore):
    """Shows the stores of all kinds under ``checkpoint_row_name``. Each has slots only for its own clients.

    Args:
        stores: one for each kind.
        kind_N: the kind of each client.
    """

    def __init__(self, stores: Sequence[ClientRowStore], kind_N: np.ndarray) -> None:
        self._stores = stores
        self._kind_N = kind_N
        super().__init__(stores[0].device)

    def _merge_by_checkpoint_name(self, entries: Callable[[ClientRowStore], Mapping[str, T]]) -> dict[str, T]:
        named = {}
        for kind, store in enumerate(self._stores):
            named |= {checkpoint_row_name(kind, name): value for name, value in entries(store).items()}
        return named

    def _resolve_checkpoint_name(self, stored: str) -> tuple[ClientRowStore, str]:
        kind, _, name = stored.removeprefix("kind ").partition("/")
        return self._stores[int(kind)], name

    @property
    def tensors(self) -> dict[str, Tensor]:  # type: ignore[override]
        """The memory of all rows."""
        return self._merge_by_checkpoint_name(lambda store: store.tensors)

    @property
    def widths(self) -> dict[str, int]:  # type: ignore[override]
        """Their lengths."""
        return self._merge_by_checkpoint_name(lambda store: store.widths)

    def clear(self) -> None:
        """See ``ClientRowStore``."""
        for store in self._stores:
            store.clear()

    def look(self, ids_C: np.ndarray, name: str) -> Tensor:
        """See ``ClientRowStore``."""
        store, name = self._resolve_checkpoint_name(name)
        return store.look(ids_C, name)

    def pick(self, name: str, ids: np.ndarray, columns: slice | None = None) -> Tensor:
        """See ``ClientRowStore``."""
        store, name = self._resolve_checkpoint_name(name)
        return store.pick(name, ids, columns)

    def holds(self, ids: np.ndarray, name: str) -> np.ndarray:
        """See ``ClientRowStore``."""
        store, name = self._resolve_checkpoint_name(name)
        return store.holds(ids, name)

    def has_spare(self, name: str) -> bool:
        """Return False, since such rows are never mixed."""
        return False

    def ids_with_rows(self) -> np.ndarray:
        """See ``ClientRowStore``."""
        return np.sort(np.concatenate([store.ids_with_rows() for store in self._stores]))

    def peek(self, ids: Sequence[int] | np.ndarray, owners: Sequence[str] | None = None) -> Kept:
        """See ``ClientRowStore``."""
        return self._merge_by_checkpoint_name(lambda store: store.peek(ids, owners))

    def give(self, ids: Sequence[int] | np.ndarray) -> Kept:
        """See ``ClientRowStore``."""
        return self._merge_by_checkpoint_name(lambda store: store.give(ids))

    def take(self, ids: np.ndarray, rows: Kept) -> None:
        """See ``ClientRowStore``."""
        for kind, store in enumerate(self._stores):
            own = self._kind_N[ids] == kind
            prefix = checkpoint_row_name(kind, "")
            kept = {}
            for name, (held, values) in rows.items():
                if name.startswith(prefix):
                    kept[name.removeprefix(prefix)] = held[own], values
            store.take(ids[own], kept)

    def leave_device(self) -> bool:
        """Move the rows of one more kind to the worker's memory; return False if all are there."""
        return any(store.leave_device() for store in self._stores)
