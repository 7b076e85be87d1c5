"""Per-client state that persists across rounds, such as control variates: named tensors with a row for each client."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import numpy as np
import torch
from torch import Tensor

from raysim._clients.rows.client_state_store import ClientRowStore
from raysim._clients.rows.elementwise import ScatteredRows, combine_elementwise_into, is_worth_numba_kernel
from raysim._core.machine import mmap_tensor_pool
from raysim._core.plugin import ConfigError

DRAWN_TWICE = (
    "Simulation.selection lists a client more than once, so it would train twice. But {}. List each client once, or "
    "return a dictionary of weights, such as Counter(ids)."
)
BOTH_WRITE = (
    "both would write what it keeps between rounds, such as control variates, layers or a compressor's memory"
)


class ClientState:
    """Rows that a block's clients keep from round to round. They may be written in place.

    Args:
        store: holds the rows of all clients of the worker.
        ids_C: the clients.
        borrow: return copies and discard changes to them, for measurements.
        repeats: some client of the round trains twice, so none may keep anything.
    """

    def __init__(
        self, store: ClientRowStore, ids_C: np.ndarray, borrow: bool = False, repeats: bool = False
    ) -> None:
        self._repeats = repeats
        self._store, self._ids_C, self._borrow = store, ids_C, borrow
        self._out: dict[str, tuple[Tensor, Tensor | slice | None]] = {}
        self.clients = len(ids_C)
        self._versions: dict[str, int] = {}
        self._committing = False
        self._before: dict[str, Tensor] | None = None  # while changes are to be undone

    def rows(self, name: str, fill_P: Tensor | None = None) -> Tensor:
        """Rows ``name``, [C, P]; for clients that have none yet they start as ``fill_P``.

        The fill is one row for all clients, or rows [C, P], and may differ from round to round. Leave it out if all
        clients have the rows already.
        """
        if self._repeats:
            raise ConfigError(DRAWN_TWICE.format(BOTH_WRITE))
        if name not in self._out:
            if fill_P is None:
                self._store.require_slots(self._ids_C, name)
                fill_P = torch.empty(0)
            self._out[name] = (
                (self._store.borrow(self._ids_C, name, fill_P), None)
                if self._borrow
                else self._store.checkout_rows(self._ids_C, name, fill_P)
            )
            self._versions[name] = self._out[name][0]._version
            if self._before is not None:
                self._before[name] = self._out[name][0].clone()
        return self._out[name][0]

    def operand(self, name: str, fill_P: Tensor) -> Tensor | ScatteredRows:
        """As ``rows``, but only for ``combine_elementwise`` to read, which then needs no copy of them."""
        needs_copy = self._borrow or self._before is not None or self._store.device.type != "cpu"
        if needs_copy or self._repeats or name in self._out or not is_worth_numba_kernel(fill_P):
            return self.rows(name, fill_P)
        return self._store.locate(self._ids_C, name, fill_P)

    def add(self, name: str, change_CP: Tensor) -> None:
        """Add ``change_CP`` to rows ``name``, which start as zeros; without a copy of them if possible."""
        rows_CP = (
            self.rows(name) if name in self._out else self.operand(name, mmap_tensor_pool.zeros(change_CP[0]))
        )
        self._committing |= isinstance(rows_CP, ScatteredRows)
        combine_elementwise_into(rows_CP, rows_CP, ("+", change_CP))

    @contextlib.contextmanager
    def _roll_back_on_exit(self, skips_C: Tensor) -> Iterator[None]:
        """On exit, restore the rows of the clients in ``skips_C``, bool [C], to their values on entry."""
        self._before = before = {name: rows.clone() for name, (rows, _) in self._out.items()}
        yield
        self._before = None
        for name, rows in before.items():
            self._out[name][0][skips_C] = rows[skips_C]

    def look(self, name: str) -> Tensor:
        """Rows ``name``, which every client has, to read only; without a copy if they are adjacent in memory."""
        return self._out[name][0] if name in self._out else self._store.look(self._ids_C, name)

    def holds(self, rows: Tensor, name: str | None = None) -> bool:
        """Return whether this tensor is one that ``rows`` returned, under this name or any."""
        return any(
            rows is returned and name in (None, row_name) for row_name, (returned, _) in self._out.items()
        )

    @property
    def numbers(self) -> int:
        """Total number of elements in the tensors that ``rows`` has returned so far."""
        return sum(rows.numel() for rows, _ in self._out.values())

    def handed_out(self) -> list[Tensor]:
        """The tensors that ``rows`` has returned so far."""
        return [rows for rows, _ in self._out.values()]

    @property
    def changed(self) -> bool:
        """True if rows in the store may have been written already."""
        views = {
            name: rows for name, (rows, slots) in self._out.items() if slots is None and not self._borrow
        }
        return self._committing or any(rows._version != self._versions[name] for name, rows in views.items())

    def commit(self) -> None:
        """Write copies back to the store."""
        self._committing = True
        for name, (rows, slots) in self._out.items():
            if slots is not None:
                self._store.write(name, rows, slots)


def roll_back_skipped_clients(state: ClientState, skips_C: Tensor) -> contextlib.AbstractContextManager[None]:
    """Return a context that, on exit, restores the state of the clients in ``skips_C``, bool [C]."""
    return state._roll_back_on_exit(skips_C)
