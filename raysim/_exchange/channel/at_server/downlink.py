"""The downlink of one round: counts and compresses what the server sends."""

from __future__ import annotations

import warnings
from collections import Counter, OrderedDict
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim._clients.broadcast_table import Table
from raysim._clients.client_blocks import RoundPlan
from raysim._clients.rows.neighbour_rows import SentRows
from raysim._core import streams
from raysim._core.seeds import secret_seed
from raysim._core.server_state import ServerState
from raysim._core.warning_categories import UnusedFieldWarning
from raysim._exchange.channel.at_server.split_exchange_by_network import (
    PerKindValues,
    has_model_width,
    slice_to_client_kind,
)
from raysim._exchange.channel.client_uplink import is_significant_size
from raysim._exchange.channel.message_bit_packing import FLOAT
from raysim._exchange.channel.sender_state import Sender, name_with_repeat_suffix
from raysim._exchange.channel.transform_base_classes import Compressor
from raysim._exchange.channel.transform_pipeline import Channel, Message


class Downlink:
    """Counts the bits of the server's messages to clients in one round, and applies the downlink compressor.

    Args:
        channel: has the compressor.
        plan: the cohort.
        total: number of clients in the experiment.
        state: the server's state before the round.
    """

    def __init__(self, channel: Channel, plan: RoundPlan, total: int, state: ServerState) -> None:
        self.channel, self._number, self._total, self._round = channel, len(plan.ids_C), total, plan.round
        self.bits = 0
        """Bits that all clients downloaded."""
        self.downloaded: Any = 0
        """Bits that each client of the cohort downloaded: a number, or [C] if they are of several kinds."""
        self.downloaded_alone = 0
        """The part of ``downloaded`` that only the cohort downloaded, not all clients of the experiment."""
        self.copies = dict(state.downlink)
        """The clients' copies of earlier messages, known to both sides."""
        self._received: list[tuple[Tensor, Any]] = []  # values that were sent, and as clients received them
        self._held: list[tuple[Tensor, Tensor]] = []  # likewise, for values that the cohort already has
        self._as_sent: dict[int, Tensor] = {}  # copies of what the user's rule has sent, by id
        self._repeats: Counter[str] = Counter()
        self._shortened = False  # the compressor has seen a row
        self._in_full = 0  # numbers that each client downloaded uncompressed

    def send(self, name: str, shared: tuple[Any, ...], free: bool) -> tuple[Any, ...]:
        """Return the values as clients receive them. Unless ``free``, count the bits of each new or changed one."""
        return tuple(self._send_nested_value(f"{name}.{i}", value, free) for i, value in enumerate(shared))

    def count_enclosed(self, values: list[Any]) -> None:
        """Count tensors and arrays that clients get as they are, unless they have received them so in this round."""
        for value in values:
            if self.channel.downlink is None or not isinstance(value, Tensor):
                self._send_nested_value("", value, free=False)
            elif not any(received is value for _, received in self._received):
                self._count_uncompressed_download(value.numel())
                self._received.append((value, value))

    def alone_for(self, ids: np.ndarray) -> np.ndarray:
        """Return the bits that each of these clients downloads only if it is in the cohort."""
        return np.full(len(ids), self.downloaded_alone)

    def hold(self, earlier: Downlink) -> None:
        """Let the cohort keep what it received earlier in this round, so that it is not sent again."""
        self._held, self._shortened = earlier._received, earlier._shortened

    @property
    def values_sent(self) -> list[Tensor]:
        """The tensors that clients were sent in this round, in order, as the server has them."""
        return [sent for sent, _ in self._received]

    def as_received(self, x_P: Tensor) -> Any:
        """Return a tensor as the clients received it in this round; None if it was not sent."""
        return next((got for sent, got in self._received if are_equal_tensors(sent, x_P)), None)

    def settle(self, answered: bool) -> None:
        """Warn at the end of the round if messages bypassed the compressor; ``answered`` if clients sent anything."""
        unused = answered and not self._shortened
        if self.channel.downlink and (unused or is_significant_size(self._in_full, self.channel.P)):
            warnings.warn(
                f"Simulation.downlink does not compress {'anything' if unused else 'all'} that this rule sends. It "
                "acts on tensors [..., parameters] that are passed to a client function, and not on shorter ones, "
                "arrays, a Table, a Message or the variables of a closure. Pass such tensors, or leave downlink out.",
                UnusedFieldWarning,
                stacklevel=2,
            )

    def _send_nested_value(self, name: str, value: Any, free: bool) -> Any:
        """Send a value, recursing into tuples, lists and dictionaries, and return it as clients receive it."""
        if type(value) in (tuple, list):
            return type(value)(
                self._send_nested_value(f"{name}.{i}", part, free) for i, part in enumerate(value)
            )
        if type(value) in (dict, OrderedDict, ServerState):
            parts = {key: self._send_nested_value(f"{name}.{key}", part, free) for key, part in value.items()}
            return OrderedDict(parts) if isinstance(value, OrderedDict) else parts
        if isinstance(value, tuple) and hasattr(value, "_fields"):  # a named tuple
            return type(value)(*self._send_nested_value(name, tuple(value), free))
        if isinstance(value, np.ndarray) and value.ndim and not free:
            self._count_uncompressed_download(value.size)
        return self._send_leaf_value(name, value, free)

    def _send_leaf_value(self, name: str, value: Any, free: bool) -> Any:
        """Count and compress one value that is not a container, and return it as clients receive it."""
        tensor: Any = value.value if isinstance(value, Message) else value
        is_message = isinstance(tensor, Table) or (isinstance(tensor, Tensor) and tensor.dim())
        tensor = tensor.rows if isinstance(tensor, Table) else tensor
        if free or not is_message or isinstance(value, SentRows):
            return value.value if isinstance(value, Message) else value
        table = value if isinstance(value, Table) else None
        self._invalidate_if_mutated(tensor)
        for sent, received in self._received:
            if sent is tensor:
                return self._table_as_received(table, received) if table else received
        received, compressor = tensor, self.channel.downlink
        if held := [had for sent, had in self._held if self._matches_held_tensor(sent, value)]:
            received = held[0]
        elif isinstance(value, Message):
            self._count_bits_to_all_clients(value.bits)
        elif (
            table
            and compressor
            and table.group_N is self.channel.group_N
            and tensor.shape[1:] == (self.channel.P,)
        ):
            received = self._send_compressed_group_rows(name, tensor, compressor)
        elif table:
            self._count_uncompressed_download(tensor[0].numel())
        elif compressor is not None and tensor.shape[-1] == self.channel.P and tensor.numel():
            received = self._send_compressed_rows(name, tensor, compressor)
        else:
            self._count_uncompressed_download(tensor.numel())
        self._received.append((tensor, received))
        return self._table_as_received(table, received) if table else received

    def _invalidate_if_mutated(self, tensor: Any) -> None:
        """Let a tensor count as new if the user's rule has changed it since it was sent."""
        if not self.channel.own_rule or not isinstance(tensor, Tensor):
            return
        if not are_equal_tensors(self._as_sent.get(id(tensor)), tensor):
            self._received = [pair for pair in self._received if pair[0] is not tensor]
            self._as_sent[id(tensor)] = tensor.detach().clone()

    def _matches_held_tensor(self, held: Tensor, value: Any) -> bool:
        """Return whether clients already hold ``value``. A user's rule has a copy, so its numbers are compared."""
        return are_equal_tensors(held, value) if self.channel.own_rule else held is value

    def _table_as_received(self, table: Table, received: Tensor) -> Table:
        compressed = table.group_N is self.channel.group_N and received is not table.rows
        return Table(received, table.group_N) if compressed else table

    def _send_compressed_group_rows(self, name: str, rows_GP: Tensor, compressor: Compressor) -> Tensor:
        """Compress each group's row for all clients of that group, and return the rows as received, [G, P].

        Simulated time counts the longest of these messages.
        """
        trained, received_GP = self.channel.P - self.channel.statistics, rows_GP.clone()
        bits_G = np.zeros(len(rows_GP), np.int64)
        for g, row_P in enumerate(rows_GP):
            received_GP[g, :trained], bits_G[g] = self._send_compressed_difference(
                f"{name}:{g}", row_P[:trained], compressor
            )
        self._shortened = True
        self.downloaded += int(bits_G.max())
        self.bits += int(bits_G @ self.channel.group_sizes_G)
        self.count_bits_to_cohort(FLOAT * self.channel.statistics)
        return received_GP

    def _send_compressed_rows(self, name: str, rows: Tensor, compressor: Compressor) -> Tensor:
        """Compress each row of [..., P] as one message, and return them as received. Running statistics stay exact."""
        if rows.dim() > 1:
            return torch.stack(
                [self._send_compressed_rows(f"{name}:{e}", r, compressor) for e, r in enumerate(rows)]
            )
        self._shortened, trained = True, self.channel.P - self.channel.statistics
        received_P, bits = self._send_compressed_difference(name, rows[:trained], compressor)
        self._count_bits_to_all_clients(bits)
        if not self.channel.statistics:
            return received_P
        self.count_bits_to_cohort(FLOAT * self.channel.statistics)
        return torch.cat([received_P, rows[trained:]])

    def _count_uncompressed_download(self, numbers: int) -> None:
        """Count uncompressed 32-bit numbers that each client of the cohort downloads."""
        self._in_full += numbers
        self.count_bits_to_cohort(FLOAT * numbers)

    def count_bits_to_cohort(self, bits: int) -> None:
        """Count bits that each client of the cohort downloads."""
        self.downloaded_alone += bits
        self.downloaded, self.bits = self.downloaded + bits, self.bits + bits * self._number

    def _count_bits_to_all_clients(self, bits: int) -> None:
        """Count bits that every client of the experiment downloads."""
        self.downloaded, self.bits = self.downloaded + bits, self.bits + bits * self._total

    def _send_compressed_difference(
        self, name: str, value_P: Tensor, compressor: Compressor
    ) -> tuple[Tensor, int]:
        """Update the clients' copy v̂ of a value v by a compressed difference: v̂ <- v̂ + C(v - v̂).

        The first time v is sent in full. Every client receives every message, or its copy would fall behind.

        Returns:
            The copy, and the bits of the message.
        """
        copy_P = self.copies.get(f"{name}.copy")
        if copy_P is None:
            self.copies[f"{name}.copy"] = value_P.clone()  # the rule may go on to change its own in place
            return value_P, FLOAT * len(value_P)
        fetched: dict[str, Tensor] = {}

        def memory(inner: str, fill_P: Tensor) -> Tensor:
            at = f"{name}.{inner}"
            if at not in fetched:
                kept = self.copies.get(at)
                fetched[at] = (fill_P if kept is None else kept).clone().reshape(1, -1)
            return fetched[at]

        key_1 = streams.key(
            secret_seed(self.channel.seed, "downlink"),
            self._round,
            name_with_repeat_suffix(f"downlink.{name}", self._repeats[name]),
        ).reshape(1)
        self._repeats[name] += 1
        sender = Sender(
            np.array([-1]),
            key_1,
            memory,
            self.channel.trained_shapes,
            (self._total, self.channel.seed),
            round=self._round,
        )
        sent_1P, bits = compressor.apply((value_P - copy_P).unsqueeze(0), sender)
        bits = FLOAT * len(value_P) if bits is None else bits
        self.copies |= {at: rows[0] for at, rows in fetched.items()}
        self.copies[f"{name}.copy"] = copy_P + sent_1P[0]
        return self.copies[f"{name}.copy"], int(bits)


def are_equal_tensors(a: Any, b: Any) -> bool:
    """Return whether both values are tensors with the same numbers."""
    if not isinstance(a, Tensor) or not isinstance(b, Tensor) or a.layout != torch.strided:
        return False
    is_alike = (a.shape, a.dtype, a.device, a.layout) == (b.shape, b.dtype, b.device, b.layout)
    return is_alike and (a is b or torch.equal(a, b) or torch.allclose(a, b, 0, 0, equal_nan=True))


def iter_nested_values(value: Any) -> Iterator[Any]:
    """Yield the values inside the tuples, lists and dictionaries that ``Downlink.send`` opens."""
    if type(value) in (dict, OrderedDict, ServerState):
        value = list(value.values())
    if type(value) in (tuple, list) or (isinstance(value, tuple) and hasattr(value, "_fields")):
        for part in value:
            yield from iter_nested_values(part)
    else:
        yield value


class KindDownlink(Downlink):
    """A downlink that counts and compresses rows [..., P] for each kind of client. Arguments as for ``Downlink``."""

    def __init__(self, channel: Channel, plan: RoundPlan, total: int, state: ServerState) -> None:
        super().__init__(channel, plan, total, state)
        assert channel.kinds is not None
        self._kinds = channel.kinds
        self._plan = plan
        self._kind_C = self._kinds.kind_N[plan.ids_C]
        self._alone_G = np.zeros(len(self._kinds), np.int64)

    def alone_for(self, ids: np.ndarray) -> np.ndarray:
        """See ``Downlink``."""
        return super().alone_for(ids) + self._alone_G[self._kinds.kind_N[ids]]

    def _send_nested_value(self, name: str, value: Any, free: bool) -> Any:
        if free or not has_model_width(value, self._kinds.P):
            return super()._send_nested_value(name, value, free)
        rows: Any = value.rows if isinstance(value, Table) else value
        self._invalidate_if_mutated(rows)
        earlier = [received for sent, received in self._received if sent is rows]
        earlier += [received for sent, received in self._held if self._matches_held_tensor(sent, rows)]
        if earlier:
            received = earlier[0]
        else:
            received = PerKindValues(
                tuple(self._send_to_kind(name, value, kind) for kind in range(len(self._kinds)))
            )
        self._received.append((rows, received))
        return received if self.channel.downlink and not isinstance(value, Table) else value

    def _send_to_kind(self, name: str, value: Any, kind: int) -> Any:
        """Send one kind of client its columns of a value, as a server with only these clients would."""
        network = self._kinds.checked[kind]
        in_kind_C = self._kind_C == kind
        channel = replace(
            self.channel, shapes=network.shapes, statistics=network.statistics, names=network.names
        )
        plan = replace(self._plan, ids_C=self._plan.ids_C[in_kind_C])
        link = Downlink(channel, plan, int(self._kinds.clients_G[kind]), ServerState())
        link.copies = self.copies
        link._repeats = self._repeats
        received = link._send_nested_value(
            f"{name}.kind {kind}", slice_to_client_kind(value, self._kinds, kind), free=False
        )
        self.bits += link.bits
        self.downloaded = self.downloaded + in_kind_C * link.downloaded
        self._alone_G[kind] += link.downloaded_alone
        self._shortened |= link._shortened
        self._in_full += link._in_full
        return received
