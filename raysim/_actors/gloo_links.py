"""Direct connections between the coordinator and an actor on each other node, by gloo of ``torch.distributed``.

A model goes out in slices: the coordinator sends each to one node, which passes it on to the others. Sums come back the
other way: each node adds some slices of all nodes' sums, and sends these totals. So every link, also the head's,
carries about one vector each way, however many nodes there are. Nodes with a single actor also send each other the
rows of clients here.

For n nodes these are n² messages. Ray's object store takes too long for each (see
docs/reference/details/speed.md). Only numbers travel
here. Addresses, shapes and everything that is pickled go through Ray, which has the access token.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from datetime import timedelta
from typing import Any, TypeVar

import numpy as np
import safetensors.numpy
import torch
from torch import Tensor, distributed

from raysim._actors.column_slices import (
    HeldArrayPlaceholder,
    Sums,
    count_slices_per_node,
    cut,
    placeholder_array_bytes,
)
from raysim._clients.rows.client_state_store import Kept
from raysim._core.machine import torch_internals
from raysim._exchange.channel.requests_and_replies import Node, SummationTree
from raysim._experiment.storage import client_state_files

HEAD = 0
"""The coordinator's rank."""
PATIENCE = 60.0
"""Seconds to wait for a connection or a slice. A transfer only begins when all nodes are ready for it."""
PATIENCE_PER_BYTE = 5e-7
"""Further seconds for each byte of the model, since a slice may wait behind several clients' rows."""
PIECE = 1 << 24  # bytes of a message of rows
LOOK = 0.02  # seconds for which a step of connecting waits

Tensors = dict[Node, tuple[Tensor, ...]]
Parcel = np.ndarray | Kept
"""Rows that go from one actor to another: of one name, or all that some clients keep."""
T = TypeVar("T")


class LinkError(RuntimeError):
    """Raised if a node cannot be reached directly, or no longer."""


class NodeLink:
    """One end of the connections. Transfers run in a thread, in the order in which all ends are given them.

    Args:
        rank: number of this end.
        size: number of ends.
        address: of this node, on which it listens.
        model_bytes: size of the model.
    """

    def __init__(self, rank: int, size: int, address: str, model_bytes: int) -> None:
        self.rank = rank
        self._patience = timedelta(seconds=PATIENCE + PATIENCE_PER_BYTE * model_bytes)
        self._group: Any = None
        self._entries: dict[str, bytes] = {}
        self._changed = threading.Condition()
        self._thread = ThreadPoolExecutor(1, "raysim-link")
        self._connected = self._submit_transfer(lambda: self._connect(size, address))

    def _connect(self, size: int, address: str) -> None:
        options = torch_internals.GlooOptions()
        options._devices = [distributed.ProcessGroupGloo.create_device(hostname=address)]
        options._timeout = timedelta(seconds=PATIENCE)
        self._store = _dict_backed_gloo_store(self._entries, self._changed)
        self._group = distributed.ProcessGroupGloo(self._store, self.rank, size, options)

    def meet(self, entries: Mapping[str, bytes]) -> tuple[dict[str, bytes], bool]:
        """Learn the addresses of other ends. Return all that this one knows, and whether it is connected.

        Raises:
            LinkError: it cannot connect.
        """
        with self._changed:
            self._entries.update(entries)
            self._changed.notify_all()
        if is_done := bool(wait([self._connected], LOOK).done):
            self._connected.result()
        with self._changed:
            return dict(self._entries), is_done

    def close(self) -> None:
        """Close the connections after the transfers so far."""
        self._thread.submit(setattr, self, "_group", None)

    def _submit_transfer(self, transfer: Callable[[], T]) -> Future[T]:
        def guarded() -> T:
            try:
                return transfer()
            except Exception as error:  # gloo raises several kinds
                reason = " ".join(str(error).split())
            self._group = None  # which closes the connections, so that the other ends do not wait
            raise LinkError(reason)

        return self._thread.submit(guarded)

    def _send(self, tensors: Iterable[Tensor], rank: int) -> list[Any]:
        return [self._group.send([each.contiguous()], rank, 0) for each in tensors if each.numel()]

    def _post_receives(self, tensors: Iterable[Tensor], rank: int) -> list[Any]:
        """Ask for messages. Do so before sending, or the request waits behind what this node sends to that one."""
        return [self._group.recv([each], rank, 0) for each in tensors if each.numel()]

    def _wait(self, works: list[Any]) -> None:
        """Wait for some messages, and forget them: gloo takes a second wait for another message."""
        while works:
            works.pop(0).wait(self._patience)

    # ---- from the head to the nodes ---

    def spread(self, x_P: Tensor, ranks: Sequence[int]) -> Future[Tensor]:
        """Begin to copy the head's vector into ``x_P`` of these ranks. Only they and the head call this."""
        slices = len(ranks) * count_slices_per_node(x_P.nbytes, len(ranks))
        owned = [(ranks[number % len(ranks)], [cut(x_P, number, slices)]) for number in range(slices)]

        def at_head() -> Tensor:
            self._wait([work for rank, piece in owned for work in self._send(piece, rank)])
            return x_P

        def at_node() -> Tensor:
            coming = [
                self._post_receives(piece, HEAD if rank == self.rank else rank) for rank, piece in owned
            ]
            going = []
            for (rank, piece), works in zip(owned, coming, strict=True):
                if rank == self.rank:
                    self._wait(works)
                    going += [work for other in ranks if other != rank for work in self._send(piece, other)]
            for works in [*coming, going]:
                self._wait(works)
            return x_P

        return self._submit_transfer(at_head if self.rank == HEAD else at_node)

    # ---- from the nodes to the head ---

    def add(self, own: Tensors, outlines: Mapping[int, Sums], blocks: int) -> Future[None]:
        """Begin to add this node's slices of all nodes' sums, and to send their totals to the head.

        Args:
            own: this node's sums.
            outlines: those of all nodes that take part, by rank.
            blocks: number of blocks in the cohort.
        """
        owners = _slice_owner_ranks(outlines)
        sent = _sliceable_tensors(own, outlines[self.rank])

        def transfer() -> None:
            slices, going, coming = len(owners), [], []
            for number in (number for number, owner in enumerate(owners) if owner == self.rank):
                sums = {
                    rank: _allocate_slice_buffers(each, number, slices) for rank, each in outlines.items()
                }
                parts = {rank: _sliceable_tensors(sums[rank], each) for rank, each in outlines.items()}
                for into, part in zip(parts.pop(self.rank), sent, strict=True):
                    into.copy_(cut(part, number, slices))
                coming.append(
                    (sums, [work for rank in parts for work in self._post_receives(parts[rank], rank)])
                )
            for number, owner in enumerate(owners):
                if owner != self.rank:
                    going += self._send((cut(part, number, slices) for part in sent), owner)
            for sums, works in coming:
                self._wait(works)
                total = _total(sums.values(), blocks)
                going += self._send(_sliceable_tensors(total, dict.fromkeys(total, _first(outlines))), HEAD)
            self._wait(going)

        return self._submit_transfer(transfer)

    def collect(self, outlines: Mapping[int, Sums], blocks: int) -> Future[Tensors]:
        """At the head, begin to receive the total of ``add``, as far as the summation tree allows one."""
        owners, first = _slice_owner_ranks(outlines), _first(outlines)

        def transfer() -> Tensors:
            # Adding no columns gives the narrow parts, and the other dimensions of the wide ones.
            narrow = _total((_allocate_slice_buffers(each, 0, 1 << 62) for each in outlines.values()), blocks)
            widen = lambda part, like: part.new_empty(*part.shape[:-1], like.shape[-1])
            total = {
                node: tuple(
                    widen(p, like) if isinstance(like, HeldArrayPlaceholder) else p
                    for p, like in zip(parts, first, strict=True)
                )
                for node, parts in narrow.items()
            }
            wide = _sliceable_tensors(total, dict.fromkeys(total, first))
            places = [[cut(part, number, len(owners)) for part in wide] for number in range(len(owners))]
            pieces = [[place.contiguous() for place in each] for each in places]
            self._wait(
                [
                    work
                    for each, owner in zip(pieces, owners, strict=True)
                    for work in self._post_receives(each, owner)
                ]
            )
            for place, piece in zip(sum(places, []), sum(pieces, []), strict=True):  # noqa: RUF017
                if piece is not place:
                    place.copy_(piece)
            return total

        return self._submit_transfer(transfer)

    # ---- from node to node ---

    def post(self, parcels: Mapping[int, Parcel], sources: Sequence[int]) -> Future[dict[int, Parcel]]:
        """Begin to send rows to some ranks, and to receive those of the ranks ``sources``."""
        packed = {rank: _rows_to_safetensors(parcel) for rank, parcel in parcels.items()}

        def transfer() -> dict[int, Parcel]:
            sizes = {rank: torch.zeros(1, dtype=torch.int64) for rank in sources}
            told = [work for rank in packed for work in self._send([torch.tensor([len(packed[rank])])], rank)]
            self._wait([work for rank in sources for work in self._post_receives([sizes[rank]], rank)])
            contents = {rank: torch.empty(int(size), dtype=torch.uint8) for rank, size in sizes.items()}
            coming = [
                work for rank in sources for work in self._post_receives(contents[rank].split(PIECE), rank)
            ]
            going = [work for rank in packed for work in self._send(packed[rank].split(PIECE), rank)]
            self._wait(told + coming + going)
            packed.clear()
            return {rank: _rows_from_safetensors(content) for rank, content in contents.items()}

        return self._submit_transfer(transfer)


def _rows_to_safetensors(parcel: Parcel) -> Tensor:
    """Return rows as the bytes of a safetensors file, which unlike a pickle cannot hold code."""
    arrays = {"rows": parcel} if isinstance(parcel, np.ndarray) else {}
    for name, (held, rows) in parcel.items() if isinstance(parcel, dict) else ():
        arrays |= {f"holds.{name}": held, f"row.{name}": rows}
    content = safetensors.numpy.save({name: np.ascontiguousarray(each) for name, each in arrays.items()})
    return torch.frombuffer(bytearray(content), dtype=torch.uint8)


def _rows_from_safetensors(content: Tensor) -> Parcel:
    arrays = client_state_files.read(content.numpy().data)
    names = [name.removeprefix("row.") for name in arrays if name.startswith("row.")]
    return arrays.get("rows", {name: (arrays[f"holds.{name}"], arrays[f"row.{name}"]) for name in names})


def _first(outlines: Mapping[int, Sums]) -> tuple[Any, ...]:
    """Return one of the sums. All have wide parts of the same widths, in the same places."""
    return next(parts for sums in outlines.values() for parts in sums.values())


def _slice_owner_ranks(outlines: Mapping[int, Sums]) -> list[int]:
    """Return the rank that adds each slice."""
    return list(outlines) * count_slices_per_node(
        max(map(placeholder_array_bytes, outlines.values())), len(outlines)
    )


def _sliceable_tensors(sums: Tensors, outlines: Sums) -> list[Tensor]:
    pairs = (pair for node in sorted(sums) for pair in zip(sums[node], outlines[node], strict=True))
    return [part for part, outline in pairs if isinstance(outline, HeldArrayPlaceholder)]


def _allocate_slice_buffers(outlines: Sums, number: int, slices: int) -> Tensors:
    """Return sums with memory for a slice of each wide part, and with copies of the others."""
    make = lambda p: (
        p.empty(number, slices) if isinstance(p, HeldArrayPlaceholder) else torch.from_numpy(np.array(p))
    )
    return {node: tuple(map(make, parts)) for node, parts in outlines.items()}


def _total(sums: Iterable[Tensors], blocks: int) -> Tensors:
    tree = SummationTree(blocks)
    for nodes in sums:
        for node, parts in nodes.items():
            tree.add(node, parts)
    return tree.nodes


def _dict_backed_gloo_store(entries: dict[str, bytes], changed: threading.Condition) -> Any:
    """Return a dictionary as the store in which gloo looks for addresses. torch's own store would open a port."""

    class Entries(distributed.Store):
        def set(self, key: str, value: Any) -> None:
            with changed:
                entries[key] = bytes(value)

        def wait(self, keys: list[str], timeout: Any = None) -> None:
            with changed:
                if not changed.wait_for(lambda: all(key in entries for key in keys), PATIENCE):
                    raise TimeoutError("another node has not told its address")

        def get(self, key: str) -> bytes:
            self.wait([key])
            return entries[key]

    return Entries()
