"""Direct connections between the coordinator and an actor on each other node, by gloo of ``torch.distributed``.

A model goes out in slices: the coordinator sends each to one node, which passes it on to the others. Sums come back the
other way: each node adds some slices of all nodes' sums, and sends these totals. So every link, also the head's,
carries about one vector each way, however many nodes there are. Nodes with a single actor also send each other the
rows of clients here.

For n nodes these are n² messages. Ray's object store takes too long for each. Only numbers travel here.
Addresses, shapes and everything that is pickled go through Ray, which has the access token.

gloo would take anyone for a peer. So a secret goes through Ray too, and each end proves it to every other before it
counts as connected. The connections are not encrypted.
"""

from __future__ import annotations

import contextlib
import hmac
import os
import queue
import re
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future, InvalidStateError, wait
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
from raysim._actors.link_sockets import LinkSockets
from raysim._clients.rows.client_state_store import Kept
from raysim._core.machine import torch_internals
from raysim._exchange.channel.requests_and_replies import Node, SummationTree
from raysim._experiment.storage import client_state_files

HEAD = 0
"""The coordinator's rank."""
PATIENCE = 20.0
"""Seconds to wait for the connections."""
WATCH = 2.0
"""Seconds of a transfer after which, again and again, an end looks whether its connections and the others are alive."""
SECRET = "raysim secret"
"""Its entry among the addresses."""
JOINED = "raysim joined"
"""Begins the entry of each end whose sockets are connected, which rules out a firewall."""
LOST_NODE = "a node was lost"
BROKEN = "a connection has ended"
PIECE = 1 << 24  # bytes of a message of rows
LOOK = 0.02  # seconds for which a step of connecting waits

Tensors = dict[Node, tuple[Tensor, ...]]
Parcel = np.ndarray | Kept
"""Rows that go from one actor to another: of one name, or all that some clients keep."""
T = TypeVar("T")


class LinkError(RuntimeError):
    """Raised if a node cannot be reached directly, or no longer."""


class Unproven(LinkError):
    """Raised if the connections were made, but some end has not proved the secret."""


class NodeLink:
    """One end of the connections. Transfers run in a thread, in the order in which all ends are given them.

    Args:
        rank: number of this end.
        size: number of ends.
        address: of this node, on which it listens unless an interface is named.
        seconds: the longest wait for a message. It may be long, since a slice may queue behind many clients' rows.
        interface: the network interface; "" for that in GLOO_SOCKET_IFNAME, if it is set.
        is_lost: returns whether another end's node is known to be gone, which gloo would not notice.
    """

    def __init__(
        self,
        rank: int,
        size: int,
        address: str,
        seconds: float,
        interface: str = "",
        is_lost: Callable[[], bool] = lambda: False,
    ) -> None:
        self.rank = rank
        self._others = [other for other in range(size) if other != rank]
        self._patience = timedelta(seconds=seconds)
        self._group: Any = None
        self._entries: dict[str, bytes] = {SECRET: secrets.token_bytes(32)} if rank == HEAD else {}
        self._changed = threading.Condition()
        self._jobs: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._open: set[Future[Any]] = set()
        self._busy_since: float | None = None
        self._sockets = LinkSockets()
        self._is_closed = threading.Event()
        self._reason = "they were closed"
        interface = interface or os.environ.get("GLOO_SOCKET_IFNAME", "").split(",")[0].strip()
        self._connected = self._submit_transfer(lambda: self._connect(size, address, interface))
        # Daemons, since a wait for a node that has vanished must not keep the process from ending.
        self._thread = threading.Thread(target=self._run_jobs, name="raysim-link", daemon=True)
        self._thread.start()
        threading.Thread(target=self._watch, args=(is_lost,), name="raysim-link-watch", daemon=True).start()

    def _connect(self, size: int, address: str, interface: str) -> None:
        options = torch_internals.GlooOptions()
        place = {"interface": interface} if interface else {"hostname": address}
        try:  # a lazy device would have no sockets yet when they are listed below
            options._devices = [distributed.ProcessGroupGloo.create_device(**place, lazy_init=False)]
        except RuntimeError:
            raise LinkError(f"the node {address} cannot listen on {interface or 'its address'}") from None
        options._timeout = timedelta(seconds=PATIENCE)
        self._store = _dict_backed_gloo_store(self._entries, self._changed)
        self._group = distributed.ProcessGroupGloo(self._store, self.rank, size, options)
        self._store.set(f"{JOINED} {self.rank}", b"")
        with self._changed:
            self._sockets = LinkSockets(self._entries.values())
        try:
            self._exchange_proofs(self._store.get(SECRET))
        except RuntimeError as error:
            raise Unproven(f"a peer has not proved that it belongs to the run: {error}") from None

    def _exchange_proofs(self, secret: bytes) -> None:
        """Prove the secret to every other end, and check theirs. What one end receives is no proof towards another."""
        proof = lambda sender, receiver: hmac.digest(secret, f"{sender} to {receiver}".encode(), "sha256")
        got = {other: torch.zeros(32, dtype=torch.uint8) for other in self._others}
        works = [self._group.recv([into], other, 0) for other, into in got.items()]
        for other in self._others:
            own = torch.frombuffer(bytearray(proof(self.rank, other)), dtype=torch.uint8)
            works.append(self._group.send([own], other, 0))
        for work in works:
            work.wait(timedelta(seconds=PATIENCE))
        for other, found in got.items():
            if not hmac.compare_digest(found.numpy().tobytes(), proof(other, self.rank)):
                raise RuntimeError(f"rank {other} has another secret")

    def meet(self, entries: Mapping[str, bytes]) -> tuple[dict[str, bytes], bool]:
        """Learn the secret and other ends' addresses. Return all that this end knows, and whether it is connected.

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
        self._submit_transfer(self._is_closed.set)

    def abort(self, reason: str = "they were closed") -> None:
        """Close the connections now. Transfers that are under way fail, here and at the other ends."""
        self._fail(reason)
        self._jobs.put(lambda: None)  # wakes the thread
        self._sockets.shut_down()
        self._thread.join(0.5)  # a thread that returns from gloo while Python ends would crash the process

    def _fail(self, reason: str, kind: type[LinkError] = LinkError) -> None:
        """Fail all transfers that have not ended, without waiting for their thread. The first reason counts."""
        with self._changed:
            if not self._is_closed.is_set():
                self._reason = reason
            self._is_closed.set()
            while self._open:
                with contextlib.suppress(InvalidStateError):  # it has just ended
                    self._open.pop().set_exception(kind(self._reason))

    def _submit_transfer(self, transfer: Callable[[], T]) -> Future[T]:
        """Queue a transfer. After one has failed, all later ones fail."""
        future: Future[T] = Future()

        def job() -> None:
            try:
                future.set_result(transfer())
            except Exception as error:  # gloo raises several kinds
                self._fail(_first_sentence(error), Unproven if isinstance(error, Unproven) else LinkError)
            with self._changed:
                self._open.discard(future)

        with self._changed:
            if self._is_closed.is_set():
                future.set_exception(LinkError(self._reason))
            else:
                self._open.add(future)
                self._jobs.put(job)
        return future

    def _run_jobs(self) -> None:
        while not self._is_closed.is_set():
            job = self._jobs.get()
            self._busy_since = time.monotonic()
            job()
            self._busy_since = None
            del job  # it holds the transfer's arrays
        self._group = None  # which closes the connections, so that the other ends do not wait
        self._fail(self._reason)
        while not self._jobs.empty():
            self._jobs.get()  # frees its arrays

    def _watch(self, is_lost: Callable[[], bool]) -> None:
        while not self._is_closed.wait(WATCH):
            since = self._busy_since
            if since is None or time.monotonic() - since <= WATCH:
                continue
            if is_lost():
                self.abort(LOST_NODE)
            elif self._connected.done() and not self._sockets.are_open():
                self.abort(BROKEN)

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


def _first_sentence(error: Exception) -> str:
    """Return the gist of an error, without the place in gloo's source and the guesses that follow."""
    text = re.sub(r"\[[^]]*\.(cc|cpp|h):\d+\]", "", str(error))
    return " ".join(text.split()).partition(". ")[0].rstrip(".")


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
