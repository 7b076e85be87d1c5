"""The coordinator's side of transfers between nodes: it connects them, and sends each a large array only once.

``gloo_links.py`` has the transfers. Nodes that cannot be connected, and small arrays, use Ray's object store.
"""

from __future__ import annotations

import functools
import itertools
import os
import pickle
import time
import warnings
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np
import ray

from raysim._actors import gloo_links
from raysim._actors.column_slices import Sums, array_sample_key
from raysim._actors.gloo_links import HEAD, JOINED, LinkError, NodeLink, Unproven
from raysim._clients.neural_network.array_to_tensor import as_tensor
from raysim._core.placement import Placement
from raysim._core.warning_categories import InfrastructureWarning
from raysim._exchange.channel.requests_and_replies import HEAVY

PIECE = 1 << 18  # bytes that are compared at once
IDLE_CALLS = 4
IDLE_BYTES = 1 << 29
"""Other nodes keep an array that so many calls have not used, unless all such arrays have more bytes than this."""
THROUGH_HEAD = "Models and sums now pass through the head, so the run gains less from many machines."
BREAKS = 3
"""After so many breaks or failures to connect in a row, without a round gained, the run does without connections."""
QUIET = 3.0
"""Seconds after which a run says that it waits for the connections."""
UNDER_TLS = (
    f"Ray uses TLS, but direct connections between the nodes are not encrypted, so they stay off. {THROUGH_HEAD} To "
    "allow them, set placement.links to a network interface; to hide this warning, to 'off'."
)


def has_lost_node(nodes: Sequence[str]) -> bool:
    """Return whether Ray knows that one of these nodes is dead."""
    return any(node["NodeID"] in nodes and not node["Alive"] for node in ray.nodes())


def uses_tls() -> bool:
    """Return whether Ray encrypts its traffic."""
    return os.environ.get("RAY_USE_TLS", "0").lower() in ("1", "true")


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
        placement: has the choice of network, and the time limit.
        tell: called with progress messages.
    """

    def __init__(self, get: Callable[[Any], Any], placement: Placement, tell: Callable[[str], Any]) -> None:
        self._get = get
        self._placement = placement
        self._tell = tell
        self._nodes: Mapping[str, Sequence[Any]] = {}
        self._link: NodeLink | None = None
        self._sent: dict[Hashable, _SentArray] = {}
        self._of_call: list[_SentArray] = []  # two arrays of a call may have the same key
        self._tickets = itertools.count()
        self.may_connect = placement.links != "off"
        self.has_connected = False
        self._breaks = 0
        self._round = self._broken_round = -1
        self.model_bytes = 0

    def reset(self, nodes: Mapping[str, Sequence[Any]]) -> None:
        """Forget all arrays and connections, and learn the actors on each node but the head."""
        self.forget()
        if self._link:
            self._link.abort()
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

    def note_round(self, round: int) -> None:
        """Learn which round the run is in. Getting beyond that of the last break ends a series of breaks."""
        self._round = round
        if round > self._broken_round:
            self._breaks = 0

    def count_break(self, error: LinkError) -> str:
        """Note that the connections broke although all nodes are alive, and return what happens now."""
        self._breaks += 1
        self._broken_round = max(self._broken_round, self._round)
        self.may_connect = self._breaks < BREAKS
        if self.may_connect:
            return f"The direct connections between the nodes broke ({error}), and are made again."
        return f"The direct connections between the nodes broke {BREAKS} times in a row ({error}). {THROUGH_HEAD}"

    def ensure_connected(self) -> bool:
        """Connect the nodes if that is still to do, and return whether they are."""
        if self.may_connect and self._placement.links == "auto" and uses_tls():
            self.may_connect = False
            warnings.warn(UNDER_TLS, InfrastructureWarning, stacklevel=2)
        while self._link is None and self.may_connect:
            begin = time.monotonic()
            try:
                self._link = self.connect()
            except LinkError as error:
                is_silence = time.monotonic() - begin >= gloo_links.PATIENCE
                self._get([self.relay(node).pid.remote() for node in self._nodes])  # raises if one has died
                self._handle_failure_to_connect(error, is_silence)
        return self._link is not None

    def _handle_failure_to_connect(self, error: LinkError, is_silence: bool) -> None:
        text = self.count_break(error)
        if not isinstance(error, Unproven):
            if is_silence and not self.has_connected:  # a firewall; a second try would wait as long
                self.may_connect = False
            if self.may_connect:
                return
            text = (
                f"The nodes cannot connect to each other directly ({error}). {THROUGH_HEAD} To avoid that, allow all "
                "TCP ports between the nodes, or name another network interface in placement.links. To skip the try, "
                "set it to 'off'."
            )
        warnings.warn(text, InfrastructureWarning, stacklevel=3)

    def connect(self) -> NodeLink:
        """Return the head's end of new connections, once all ends have proved the secret to each other.

        Raises:
            LinkError: they cannot connect in time.
        """
        size = 1 + len(self._nodes)
        interface = "" if self._placement.links == "auto" else self._placement.links
        seconds = self._placement.timeout
        nodes = list(self._nodes)
        self._get(
            [
                self.relay(node).open_node_link.remote(rank, size, seconds, interface, nodes)
                for node, rank in self._rank_by_node().items()
            ]
        )
        is_lost = functools.partial(has_lost_node, nodes)
        link = NodeLink(HEAD, size, ray.util.get_node_ip_address(), seconds, interface, is_lost)
        try:
            self._meet(link)
        except BaseException:
            link.abort()
            raise
        self.has_connected = True
        return link

    def _meet(self, link: NodeLink) -> None:
        """Pass the ends' entries around until all are connected, or one gives up."""
        entries: dict[str, bytes] = {}
        begin = time.monotonic()
        has_told = False
        while True:
            calls = [self.relay(node).meet.remote(entries) for node in self._nodes]
            replies = [link.meet(entries), *self._get(calls)]
            if all(is_done for _, is_done in replies):
                return
            entries = {key: value for known, _ in replies for key, value in known.items()}
            waited = time.monotonic() - begin
            if waited > gloo_links.PATIENCE:
                have_joined = all(f"{JOINED} {rank}" in entries for rank in range(len(replies)))
                raise (Unproven if have_joined else LinkError)(
                    f"no answer within {gloo_links.PATIENCE:.0f} s"
                )
            if waited > QUIET and not has_told:
                has_told = True
                self._tell(
                    f"waiting for direct connections between the nodes; at most {gloo_links.PATIENCE:.0f} s"
                )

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
