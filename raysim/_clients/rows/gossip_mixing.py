"""Mixing of rows, the core of gossip: x_i <- sum_j w_ij x_j, for a sparse matrix over many clients.

Each row is summed over its neighbours in the order of their ids, by the same kernel on every worker, so the bits do not
depend on how clients are distributed.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import torch
from scipy.sparse import csr_array
from torch import Tensor
from torch.nn import functional as F

from raysim._clients.rows.client_state_store import ClientRowStore

CHUNK = 2 << 20  # bytes of rows mixed at a time: smaller chunks cost calls, larger ones leave the cache
TABLE = 32 << 20  # bytes of own and neighbours' rows that are copied side by side at a time
HALO = 64 << 20
"""Bytes of its neighbours' rows that a worker gets in one turn of mixing, unless its own rows have more."""
COLUMNS = 256  # ranges of columns begin at multiples of this, so that vector instructions round them alike


@dataclass(frozen=True)
class Mixing:
    """Rows of a mixing matrix for some clients, by client id.

    Args:
        ids_C: the clients whose rows change.
        start_C: start of each client's neighbours in ``neighbour_E``, [C + 1].
        neighbour_E: ids of neighbours, including the client itself if it keeps a share.
        weight_E: their weights, float32.
        turn: (k, n) if rows with neighbours on other workers are mixed in n turns, and this is the k-th. A turn covers
            a range of columns, so that a worker needs only these of its neighbours' rows.
    """

    ids_C: np.ndarray
    start_C: np.ndarray
    neighbour_E: np.ndarray
    weight_E: np.ndarray
    turn: tuple[int, int] = (0, 1)

    @classmethod
    def of(cls, matrix_NN: csr_array, ids_N: np.ndarray) -> Mixing:
        """Build it from a matrix whose k-th row and column belong to client ``ids_N[k]``; ids in increasing order."""
        matrix = csr_array(matrix_NN, copy=True)  # a topology may reuse its matrix
        matrix.eliminate_zeros()
        matrix.sort_indices()
        return cls(
            ids_N, matrix.indptr.astype(np.int64), ids_N[matrix.indices], matrix.data.astype(np.float32)
        )

    def part(self, chosen: np.ndarray) -> Mixing:
        """The clients at these positions."""
        begin, count = self.start_C[chosen], np.diff(self.start_C)[chosen]
        start = np.concatenate([[0], np.cumsum(count)])
        edge = np.repeat(begin - start[:-1], count) + np.arange(start[-1])
        return Mixing(self.ids_C[chosen], start, self.neighbour_E[edge], self.weight_E[edge])

    def messages(self) -> np.ndarray:
        """Number of other clients that receive each client's row, in the order of ``ids_C`` (which must be all)."""
        sent = self.neighbour_E[np.repeat(self.ids_C, np.diff(self.start_C)) != self.neighbour_E]
        return np.bincount(np.searchsorted(self.ids_C, sent), minlength=len(self.ids_C))


def count_halo_transfer_chunks(own: int, halo: int, row_bytes: float) -> int:
    """Return the turns in which a worker with so many rows of its own gets so many of others."""
    return max(1, math.ceil(halo * row_bytes / max(HALO, own * row_bytes)))


def chunk_column_slice(turn: tuple[int, int], store: ClientRowStore, name: str) -> slice:
    """Return the columns of the rows ``name`` that a turn covers, with the padding in the last."""
    number, turns = turn
    width = store.tensors[name].shape[1]
    begin, end = (k * width // turns // COLUMNS * COLUMNS for k in (number, number + 1))
    return slice(begin, width if number + 1 == turns else end)


def mix(
    store: ClientRowStore,
    name: str,
    mixing: Mixing,
    halo_ids: Sequence[np.ndarray] = (),
    halo: Sequence[Tensor] = (),
) -> None:
    """Replace rows ``name`` of the mixing's clients by their weighted sums. They change only in the last turn.

    Args:
        store: the rows of this worker.
        name: name of the rows.
        mixing: rows of the matrix for clients of this worker.
        halo_ids: clients on other workers, by worker. They include all neighbours there.
        halo: the turn's columns of their rows, [H, K] by worker.
    """
    turn = mixing.turn
    slots = store.require_slots(mixing.ids_C, name)
    old, new = store.tensors[name], store.scratch_buffer(name)
    order = np.argsort(slots)
    mixing, slots = mixing.part(order), slots[order]
    far = np.isin(mixing.neighbour_E, np.concatenate([np.empty(0, np.int64), *halo_ids]))
    outer = np.zeros(len(slots), bool)
    np.logical_or.at(outer, np.repeat(np.arange(len(slots)), np.diff(mixing.start_C)), far)
    inner, edge = np.flatnonzero(~outer), np.flatnonzero(outer)
    if len(edge):
        columns = chunk_column_slice(turn, store, name)
        _mix_with_halo(new[:, columns], slots[edge], store, name, columns, mixing.part(edge), halo_ids, halo)
    if turn[0] + 1 < turn[1]:
        return
    part = mixing.part(inner)
    _mix_rows(new, slots[inner], old, store.require_slots(part.neighbour_E, name), part)
    kept = np.setdiff1d(np.fromiter(store.slot.values(), np.int64, len(store.slot)), slots)
    if len(kept):
        index = torch.from_numpy(kept).to(old.device)
        new[index] = old[index]
    store.swap(name, new)


def _mix_with_halo(
    new_RK: Tensor,
    slots: np.ndarray,
    store: ClientRowStore,
    name: str,
    columns: slice,
    mixing: Mixing,
    halo_ids: Sequence[np.ndarray],
    halo: Sequence[Tensor],
) -> None:
    """Mix some columns of clients with neighbours on other workers, through a table of a few columns at a time."""
    near = np.setdiff1d(mixing.neighbour_E, np.concatenate(halo_ids))
    used = [np.flatnonzero(np.isin(ids, mixing.neighbour_E)) for ids in halo_ids]
    ids = np.concatenate([near, *(ids[some] for ids, some in zip(halo_ids, used, strict=True))])
    by_id = np.argsort(ids)
    row_E = by_id[np.searchsorted(ids[by_id], mixing.neighbour_E)]
    sources = [store.tensors[name][:, columns], *halo]
    rows = [torch.from_numpy(some) for some in (store.require_slots(near, name), *used)]
    step = max(1, TABLE // (4 * len(ids) * COLUMNS)) * COLUMNS
    for begin in range(0, new_RK.shape[1], step):
        piece = slice(begin, begin + step)
        table = new_RK.new_zeros(len(ids), new_RK[:, piece].shape[1])
        for own, source, some in zip(table.split(list(map(len, rows))), sources, rows, strict=True):
            own[:, : source[:, piece].shape[1]] = source[:, piece].index_select(0, some.to(source.device))
        _mix_rows(new_RK[:, piece], slots, table, row_E, mixing)


def _mix_rows(new_RP: Tensor, slots: np.ndarray, table_RP: Tensor, row_E: np.ndarray, mixing: Mixing) -> None:
    """Write sum_j w_ij table[j] to new[slots], some rows at a time, in one pass over memory."""
    put = lambda a: torch.from_numpy(np.ascontiguousarray(a)).to(table_RP.device)
    row, start, weight = put(row_E), put(mixing.start_C), put(mixing.weight_E)
    rows = max(1, CHUNK // (4 * table_RP.shape[1]))
    for a in range(0, len(slots), rows):
        b = min(len(slots), a + rows)
        first, last = int(mixing.start_C[a]), int(mixing.start_C[b])
        mixed_CP = F.embedding_bag(
            row[first:last],
            table_RP,
            start[a:b] - first,
            mode="sum",
            per_sample_weights=weight[first:last],
        )
        _write_rows_to_slots(new_RP, slots[a:b], mixed_CP)


def _write_rows_to_slots(new_RP: Tensor, slots: np.ndarray, rows_CP: Tensor) -> None:
    if (np.diff(slots) == 1).all():
        new_RP[slots[0] : slots[0] + len(slots)] = rows_CP
    else:
        new_RP[torch.from_numpy(slots).to(new_RP.device)] = rows_CP
