"""The coordinator's side of transfers between nodes: it connects them, and sends each a large array only once.

``gloo_links.py`` has the transfers. Nodes that cannot be connected, and small arrays, use Ray's object store.
"""

from __future__ import annotations

import itertools
import pickle
import warnings
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np
import ray

from raysim._actors.column_slices import Sums, array_sample_key
from raysim._actors.gloo_links import HEAD, LinkError, NodeLink
from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._core.warning_categories import InfrastructureWarning
from raysim._exchange.channel.requests_and_replies import HEAVY

PIECE = 1 << 18  # bytes that are compared at once
IDLE_CALLS = 4
IDLE_BYTES = 1 << 29
"""Other nodes keep an array that so many calls have not used, unless all such arrays have more bytes than this."""
THROUGH_HEAD = "Models and sums now pass through the head, so the run gains less from many machines."


class Received(NamedTuple):
    """Placeholder for an array that the only actor of a node keeps under this number."""

    ticket: int


class PostedRowsRef(NamedTuple):
    """Placeholder for the rows that an actor gets from a rank in the transfer with this number. They are read once."""

    ticket: int
    source: int


@dataclass
class _SentArray:
    """An array that the coordinator has sent.

    Args:
        size: its bytes.
        at_head: its reference in the object store.
        on_nodes: how the actors of other nodes read it, by the node's id.
        idle: calls since it was last used.
    """

    size: int
    at_head: Any
    on_nodes: dict[str, Any] = field(default_factory=dict)
    idle: int = 0


class BetweenNodes:
    """Large arrays on their way to and from the nodes of a pool.

    Args:
        get: returns the results of Ray calls.
    """

    def __init__(self, get: Callable[[Any], Any]) -> None:
        self._get = get
        self._nodes: Mapping[str, Sequence[Any]] = {}
        self._link: NodeLink | None = None
        self._sent: dict[Hashable, _SentArray] = {}
        self._of_call: list[_SentArray] = []  # two arrays of a call may have the same key
        self._tickets = itertools.count()
        self.may_connect = True
        self.model_bytes = 0

    def reset(self, nodes: Mapping[str, Sequence[Any]]) -> None:
        """Forget all arrays and connections, and learn the actors on each node but the head."""
        self.forget()
        if self._link:
            self._link.close()
        self._nodes, self._link = nodes, None

    def forget(self) -> None:
        """Forget all arrays, and so free them."""
        self._sent.clear()
        self._of_call.clear()

    def relay(self, node: str) -> Any:
        """Return the actor that sends and receives for a node."""
        return self._nodes[node][0]

    def _rank_by_node(self) -> dict[str, int]:
        return {node: rank for rank, node in enumerate(self._nodes, HEAD + 1)}

    def ensure_connected(self) -> bool:
        """Connect the nodes if that is still to do, and return whether they are."""
        if self._link is None and self.may_connect:
            try:
                self._link = self._connect()
            except LinkError as error:
                self._get([self.relay(node).pid.remote() for node in self._nodes])  # raises if one has died
                self.may_connect = False
                warnings.warn(
                    f"The nodes cannot connect to each other directly ({error}). {THROUGH_HEAD} To avoid that, allow "
                    "all TCP ports between the nodes.",
                    InfrastructureWarning,
                    stacklevel=2,
                )
        return self._link is not None

    def _connect(self) -> NodeLink:
        size = 1 + len(self._nodes)
        self._get(
            [
                self.relay(node).open_node_link.remote(rank, size, self.model_bytes)
                for node, rank in self._rank_by_node().items()
            ]
        )
        link = NodeLink(HEAD, size, ray.util.get_node_ip_address(), self.model_bytes)
        entries: dict[str, bytes] = {}
        while True:  # until all are connected, or one gives up
            calls = [self.relay(node).meet.remote(entries) for node in self._nodes]
            replies = [link.meet(entries), *self._get(calls)]
            if all(is_done for _, is_done in replies):
                return link
            entries = {key: value for known, _ in replies for key, value in known.items()}

    # ---- to the nodes ---

    def evict_stale_arrays(self, wanted: Sequence[np.ndarray]) -> None:
        """Begin a call that may send these arrays, and free those that are not likely to be sent again."""
        keys = set(map(array_sample_key, wanted))
        self._of_call.clear()
        idle_bytes = 0
        for key, sent in sorted(self._sent.items(), key=lambda entry: entry[1].idle):
            sent.idle = 0 if key in keys else sent.idle + 1
            idle_bytes += sent.size * (sent.idle > 0)
            if sent.idle and (not sent.on_nodes or sent.idle > IDLE_CALLS or idle_bytes > IDLE_BYTES):
                del self._sent[key]

    def send(self, array: np.ndarray, nodes: Sequence[str]) -> list[Any]:
        """Bring a contiguous array to some nodes, and return the argument by which the actors of each read it."""
        key = array_sample_key(array)
        if key not in self._sent or not _have_equal_bytes(ray.get(self._sent[key].at_head), array):
            self._sent[key] = _SentArray(array.nbytes, ray.put(array))
        sent = self._sent[key]
        self._of_call.append(sent)
        missing = [node for node in self._nodes if node in nodes and node not in sent.on_nodes]
        if len(missing) > 1 and array.nbytes > HEAVY and self.ensure_connected():
            sent.on_nodes |= self._spread(ray.get(sent.at_head), missing)
        else:
            sent.on_nodes |= dict.fromkeys(missing, sent.at_head)
        return [sent.on_nodes.get(node, sent.at_head) for node in nodes]

    def _spread(self, array: np.ndarray, nodes: list[str]) -> dict[str, Any]:
        assert self._link is not None
        ranks = list(map(self._rank_by_node().__getitem__, nodes))
        received = Received(next(self._tickets))
        self._link.spread(as_tensor(array).view(-1), ranks)
        for node in nodes:
            known = (sent.on_nodes.get(node) for sent in [*self._sent.values(), *self._of_call])
            kept = [each for each in known if isinstance(each, Received)]
            self.relay(node).receive.remote(received, array.shape, array.dtype.str, ranks, kept)
        is_alone = lambda node: len(self._nodes[node]) == 1
        return {
            node: received if is_alone(node) else self.relay(node).move_array_to_object_store.remote(received)
            for node in nodes
        }

    # ---- from node to node ---

    def can_send_directly(self, source: str, target: str) -> bool:
        """Return whether rows go directly from one node to another. Each must have a single actor."""
        are_alone = all(len(self._nodes.get(node, ())) == 1 for node in (source, target))
        return are_alone and self.model_bytes > HEAVY and self.ensure_connected()

    def post(self, method: str, arguments: Mapping[tuple[str, str], tuple[Any, ...]]) -> list[PostedRowsRef]:
        """Send the results of a worker's method from node to node, and return how their actors read them.

        Args:
            method: returns rows.
            arguments: those of each call, by its node and the node that gets the result.
        """
        ticket, ranks = next(self._tickets), self._rank_by_node()
        calls: dict[str, dict[int, tuple[Any, ...]]] = {node: {} for pair in arguments for node in pair}
        sources: dict[str, list[int]] = {node: [] for node in calls}
        for (source, target), given in arguments.items():
            calls[source][ranks[target]] = given
            sources[target].append(ranks[source])
        for node in calls:
            self.relay(node).post.remote(ticket, method, calls[node], sources[node])
        return [PostedRowsRef(ticket, ranks[source]) for source, _ in arguments]

    # ---- to the head ---

    def add(self, outlines: Mapping[str, Sums], blocks: int) -> Sums:
        """Return the total of the sums that some connected nodes hold, as far as the summation tree allows.

        Raises:
            LinkError: a node was lost.
        """
        assert self._link is not None
        ranks = self._rank_by_node()
        by_rank = {ranks[node]: sums for node, sums in outlines.items()}
        pickled = pickle.dumps(by_rank)
        total = self._link.collect(by_rank, blocks)
        self._get([self.relay(node).add_held.remote(pickled, blocks) for node in outlines])
        return {node: tuple(part.numpy() for part in parts) for node, parts in total.result().items()}


def _have_equal_bytes(one: np.ndarray, other: np.ndarray) -> bool:
    a, b = (array.reshape(-1).view(np.uint8) for array in (one, other))
    return all(np.array_equal(a[i : i + PIECE], b[i : i + PIECE]) for i in range(0, len(a), PIECE))
