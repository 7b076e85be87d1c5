"""Rows that clients keep from round to round: optimiser state, control variates, their own models.

A worker stores the rows of its clients in one tensor for each name, with one slot for each client. On a CPU, a block
whose clients have consecutive slots works on a view. Any other block works on a copy that is written back, and so does
every block on a GPU: if its memory runs out, the rows are as they were. Both have rows padded to whole cache lines (see
``alignment.py``). Rows that would fill more than half of a GPU stay in the worker's memory, and are copied to the GPU
when needed.

A client's row is created when it is first requested, from the fill of that call: clients may join late, and the initial
value may change from round to round.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional as F

from raysim._clients.hardware import gpu_memory, memory_estimate
from raysim._clients.hardware.memory_alignment import aligned_row_stride
from raysim._clients.rows.elementwise import (
    ScatteredRows,
    combine_elementwise,
    combine_elementwise_into,
    is_worth_numba_kernel,
)
from raysim._core.machine import mmap_tensor_pool
from raysim._core.plugin import ConfigError

Kept = dict[str, tuple[np.ndarray, np.ndarray]]
"""Rows of some clients for another worker or a file, by name: which clients have such a row (bool), and the rows."""
LONG = 1 << 14
"""Numbers from which a call for each row is faster than ``index_copy_``, which copies number by number."""


class ClientRowStore:
    """Named rows by client id.

    Args:
        device: computes with the rows.
        clients: number of clients that will have rows here before the run ends; 0 if unknown.
    """

    def __init__(self, device: torch.device | str = "cpu", clients: int = 0) -> None:
        self.device, self.clients = torch.device(device), clients
        self.home = self.device
        """The device that holds the rows."""
        self.clear()

    def clear(self) -> None:
        """Delete all rows."""
        self.expected = np.empty(0, np.int64)  # clients of the current exchange
        self.slot: dict[int, int] = {}
        self._free: list[int] = []  # slots that clients have left, in increasing order
        self.tensors: dict[str, Tensor] = {}
        self.widths: dict[str, int] = {}
        self._held: dict[str, np.ndarray] = {}  # slots that hold a row
        self._spares: dict[str, Tensor] = {}

    def checkout_rows(
        self, ids_C: np.ndarray, name: str, fill: Tensor
    ) -> tuple[Tensor, Tensor | slice | None]:
        """Rows ``name`` of the clients, and the slots to write them back to; None for a view.

        Clients without the row start with ``fill``: one row [P] for all of them, or rows [C, P].
        """
        slots = self._create_missing_rows(ids_C, name, fill)
        if self.device.type == "cpu" or not (np.diff(slots) == 1).all():
            return self._at(name, slots)
        some = slice(int(slots[0]), int(slots[0]) + len(slots))
        return self.tensors[name][some].to(self.device, copy=True)[:, : self.widths[name]], some

    def locate(self, ids_C: np.ndarray, name: str, fill: Tensor) -> ScatteredRows:
        """As ``checkout_rows``, but return the rows where they are."""
        slots = self._create_missing_rows(ids_C, name, fill)
        return ScatteredRows(self.tensors[name][:, : self.widths[name]], slots)

    def _create_missing_rows(self, ids_C: np.ndarray, name: str, fill: Tensor) -> np.ndarray:
        """Give each client a row ``name`` unless it has one, and return their slots."""
        self.admit(self.expected)  # all clients of a round at once, so that blocks become views
        self.expected = self.expected[:0]
        self.admit(ids_C)
        if name not in self.tensors:
            self._allocate_row_tensor(name, fill)
        slots = self.slots(ids_C)
        held_C = self._held[name][slots]
        if not held_C.all():
            self._initialise_new_slots(name, slots, ~held_C, fill)
        return slots

    def look(self, ids_C: np.ndarray, name: str) -> Tensor:
        """Rows ``name`` of clients that all have them, to read only."""
        return self._at(name, self.require_slots(ids_C, name))[0]

    def _at(self, name: str, slots: np.ndarray) -> tuple[Tensor, Tensor | None]:
        width = self.widths[name]
        if (np.diff(slots) == 1).all():
            return self.tensors[name][slots[0] : slots[0] + len(slots), :width].to(self.device), None
        index = torch.from_numpy(slots).to(self.home)
        store = self.tensors[name]
        rows_CP = (
            combine_elementwise(ScatteredRows(store, slots))
            if is_worth_numba_kernel(store)
            else store.index_select(0, index)
        )
        return rows_CP.to(self.device)[:, :width], index

    def borrow(self, ids_C: np.ndarray, name: str, fill: Tensor) -> Tensor:
        """A copy of rows ``name`` of the clients, with ``fill`` for clients without the row."""
        rows_CP = fill.to(self.device).expand(len(ids_C), -1).clone()
        if name not in self.tensors:
            return rows_CP
        slots = self._find_slots(ids_C)
        held_C = (slots >= 0) & self._held[name][slots]
        if held_C.all():
            return self._at(name, slots)[0].clone()
        if held_C.any():
            self._check_fill_width(name, fill)
            rows_CP[self._mask_to_device(held_C)] = self.pick(name, ids_C[held_C]).to(self.device)
        return rows_CP

    def write(self, name: str, rows_CP: Tensor, slots: Tensor | slice) -> None:
        """Write back a copy that ``checkout_rows`` returned."""
        store, width = self.tensors[name], rows_CP.shape[1]
        if isinstance(slots, slice):
            store[slots, :width].copy_(rows_CP)
        elif is_worth_numba_kernel(rows_CP) and is_worth_numba_kernel(store):
            combine_elementwise_into(ScatteredRows(store[:, :width], slots.cpu().numpy()), rows_CP)
        elif rows_CP.is_cpu and store.is_cpu and width >= LONG:
            for slot, row_P in zip(slots.tolist(), rows_CP, strict=True):
                store[slot, :width].copy_(row_P)
        elif self.home.type == "cpu":
            store[:, :width].index_copy_(0, slots.cpu(), rows_CP.cpu())
        else:  # CUDA's deterministic kernel would copy the whole store there and back if it got a view of it
            whole_CP = F.pad(rows_CP.to(self.home), (0, store.shape[1] - width))
            store.index_copy_(0, slots.to(self.home), whole_CP)

    def slots(self, ids: np.ndarray) -> np.ndarray:
        """Return the clients' slots."""
        return np.fromiter((self.slot[i] for i in ids.tolist()), np.int64, len(ids))

    def _find_slots(self, ids: np.ndarray) -> np.ndarray:
        """The clients' slots; -1 for clients without one."""
        return np.fromiter((self.slot.get(i, -1) for i in ids.tolist()), np.int64, len(ids))

    def require_slots(self, ids: np.ndarray, name: str) -> np.ndarray:
        """The slots of clients that all have a row ``name``.

        Raises:
            ConfigError: one of them has no such row.
        """
        slots = self._find_slots(ids)
        held = self._occupied_slot_mask(slots, name)
        if not held.all():
            without = ids[~held]
            raise ConfigError(
                f"{len(without)} of {len(ids)} clients have no row {name!r} to read or mix, for example client "
                f"{int(without[0])}. Call state.rows({name!r}, fill) for every client first."
            )
        return slots

    def _occupied_slot_mask(self, slots: np.ndarray, name: str) -> np.ndarray:
        return (slots >= 0) & self._held[name][slots] if name in self.tensors else slots < -1

    def pick(self, name: str, ids: np.ndarray, columns: slice | None = None) -> Tensor:
        """A copy of rows ``name`` of clients that all have one, [len(ids), width]; or of some of their columns."""
        index = torch.from_numpy(self.require_slots(ids, name)).to(self.home)
        if columns is not None:
            return self.tensors[name][:, columns].index_select(0, index)
        return self.tensors[name].index_select(0, index)[:, : self.widths[name]]

    def scratch_buffer(self, name: str) -> Tensor:
        """Memory of the size of rows ``name``, reused because allocating it costs more than the computation."""
        if name not in self._spares or self._spares[name].shape != self.tensors[name].shape:
            self._spares.pop(name, None)  # before the new one is allocated
            self._spares[name] = torch.zeros_like(self.tensors[name])
        return self._spares[name]

    def has_spare(self, name: str) -> bool:
        """Return whether ``scratch_buffer`` can return memory without allocating it."""
        return name in self._spares

    def swap(self, name: str, new: Tensor) -> None:
        """Make memory from ``scratch_buffer`` the new rows ``name``."""
        self._spares[name], self.tensors[name] = self.tensors[name], new

    # ---- to other workers and to disk --------------------------------------------------------------------------

    def ids_with_rows(self) -> np.ndarray:
        """Ids of the clients that have any row, in increasing order."""
        held = np.any(list(self._held.values()), axis=0) if self._held else np.empty(0, bool)
        return np.array(sorted(i for i, s in self.slot.items() if s < len(held) and held[s]), np.int64)

    def holds(self, ids: np.ndarray, name: str) -> np.ndarray:
        """Return whether each of these clients has a row ``name``, bool."""
        return self._occupied_slot_mask(self._find_slots(ids), name)

    def give(self, ids: Sequence[int] | np.ndarray) -> Kept:
        """Return the rows of these clients for another worker, and delete them here."""
        rows = self.peek(ids)
        slots = [s for s in (self.slot.pop(int(i), None) for i in ids) if s is not None]
        for held in self._held.values():
            held[slots] = False
        self._free = sorted([*self._free, *slots])
        return rows

    def peek(self, ids: Sequence[int] | np.ndarray, owners: Sequence[str] | None = None) -> Kept:
        """Copies of the rows of these clients, in their order; with ``owners``, those named so up to the first dot."""
        slots, copies = self._find_slots(np.array(ids)), {}
        for name, tensor in self.tensors.items():
            if owners is not None and name.partition(".")[0] not in owners:
                continue
            held = (slots >= 0) & self._held[name][slots]
            index = torch.from_numpy(slots[held]).to(self.home)
            rows = tensor.index_select(0, index)[:, : self.widths[name]].contiguous()
            copies[name] = held, rows.cpu().numpy()
        return copies

    def take(self, ids: np.ndarray, rows: Kept) -> None:
        """Replace the rows of these clients by rows of another worker or a checkpoint."""
        self.admit(ids)
        slots = self.slots(ids)
        for held in self._held.values():
            held[slots] = False
        self.put(ids, rows)

    def put(self, ids: np.ndarray, rows: Kept) -> list[int]:
        """Write rows of these clients and leave their others. Return the widths of those written."""
        self.admit(ids)
        slots = self.slots(ids)
        for name, (held, values) in rows.items():
            if not held.any():
                continue
            mine = torch.from_numpy(slots[held])
            for some in split_rows_for_copy(len(mine), values.shape[1]):
                given = torch.from_numpy(np.array(values[some]))
                if name not in self.tensors:
                    self._allocate_row_tensor(name, given[0])
                self.write(name, given, mine[some])
            self._held[name][slots[held]] = True
        return [values.shape[1] for held, values in rows.values() if held.any()]

    # ---- slots -----------------------------------------------------------------------------------------------

    def _allocate_row_tensor(self, name: str, like: Tensor) -> None:
        width, rows = like.shape[-1], self._capacity()
        clients, widths = max(rows, self.clients), sum(self.widths.values()) + width
        if not self.bytes_on_device(widths, clients):
            self.leave_device()
        if self.home.type == "cpu":
            memory_estimate.require_client_state_fits(clients, widths)
        if self.home.type != "cpu" or width * like.itemsize >= mmap_tensor_pool.LARGE:
            rows = clients  # growing takes room for the old and the new tensor
        nothing = torch.empty(0, dtype=like.dtype, device=self.home)
        self.tensors[name] = mmap_tensor_pool.zeros(nothing, (rows, aligned_row_stride(width, like.dtype)))
        self.widths[name], self._held[name] = width, np.zeros(rows, bool)

    def bytes_on_device(self, width: int, clients: int = 0) -> int:
        """Bytes on a GPU for rows of ``width`` numbers of this many clients; 0 if they stay in the worker's memory."""
        needed, most = 4 * max(clients, self.clients) * width, gpu_memory.usable_bytes(self.home)
        return 0 if self.home.type == "cpu" or (most is not None and needed > most // 2) else needed

    def leave_device(self) -> bool:
        """Keep all rows in the worker's memory from now on; return False if that is already the case."""
        if self.home.type == "cpu":
            return False
        self.home, self._spares = torch.device("cpu"), {}
        for name, rows in self.tensors.items():
            self.tensors[name] = rows.cpu()
        return True

    def _initialise_new_slots(self, name: str, slots: np.ndarray, new_C: np.ndarray, fill: Tensor) -> None:
        """Write the fill to the slots that hold no row yet."""
        self._check_fill_width(name, fill)
        rows_CP = fill.to(self.device, self.tensors[name].dtype).expand(len(slots), -1)
        mine = slots[new_C]
        self._held[name][mine] = True
        if fill.dim() == 1 and (np.diff(mine) == 1).all():
            self.tensors[name][mine[0] : mine[0] + len(mine), : self.widths[name]] = rows_CP[: len(mine)]
        else:
            is_shared = fill.dim() == 1 and rows_CP.is_cpu
            self.write(
                name,
                rows_CP[: len(mine)] if is_shared else rows_CP[self._mask_to_device(new_C)],
                torch.from_numpy(mine),
            )

    def _check_fill_width(self, name: str, fill: Tensor) -> None:
        if fill.shape[-1] != self.widths[name]:
            raise ConfigError(
                f"The clients' rows {name!r} have {self.widths[name]} numbers, but the fill for a new client has "
                f"{fill.shape[-1]}. Pass a fill of the same length to every call of state.rows({name!r}, fill)."
            )

    def _mask_to_device(self, mask_C: np.ndarray) -> Tensor:
        return torch.from_numpy(mask_C).to(self.device)

    def _capacity(self) -> int:
        """Number of slots, used or free, which is the number of rows in every tensor."""
        return max([len(self.slot) + len(self._free), *(len(t) for t in self.tensors.values())])

    def admit(self, ids_C: np.ndarray) -> None:
        """Give slots to new clients."""
        new = [i for i in ids_C.tolist() if i not in self.slot]
        if not new:
            return
        size = len(self.slot) + len(self._free)
        slots = [*self._free[: len(new)], *range(size, size + len(new))][: len(new)]
        grown = 1 + slots[-1]
        for name, old in self.tensors.items():
            if grown > len(old):
                more = grown - len(old)
                self.tensors[name] = self._grow_row_tensor(old, grown)
                self._held[name] = np.concatenate([self._held[name], np.zeros(more, bool)])
        self.slot.update(zip(new, slots, strict=True))  # once there is memory for them
        del self._free[: len(new)]

    def _grow_row_tensor(self, old: Tensor, rows: int) -> Tensor:
        """Return so many rows, the new ones zero. A CPU has room behind them, which takes no memory until used."""
        width = old.shape[1]
        if not old.is_cpu or not width:
            return torch.cat([old, old.new_zeros(rows - len(old), width)])
        row_bytes = width * old.itemsize
        if old.untyped_storage().nbytes() >= rows * row_bytes:
            return old.as_strided((rows, width), (width, 1))
        wanted = int(min(max(8 * rows, 2 * self.clients), memory_estimate.physical() / 2 / row_bytes))
        room = mmap_tensor_pool.zeros(old, (max(rows, wanted), width))
        room[: len(old)] = old
        return room[:rows]


def split_rows_for_copy(rows: int, width: int) -> Iterator[slice]:
    """Cut some rows into pieces that are cheap to copy: a few megabytes, or a single row."""
    step = max(1, (1 << 20) // max(1, width))
    return (slice(first, min(first + step, rows)) for first in range(0, rows, step))
