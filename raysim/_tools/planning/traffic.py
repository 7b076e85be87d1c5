"""Predict the bytes that a round moves between machines, and the seconds that they take on their links.

Small vectors go from the head to every actor, and their sums back. Large ones travel in slices from node to node
(``_actors/gloo_links.py``), so that the head sends and receives each once. A link is taken to carry one direction
at a time, since a node sends what it has just received or computed.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from raysim._actors.column_slices import count_slices_per_node
from raysim._exchange.channel.requests_and_replies import HEAVY, count_partial_sums_sent
from raysim._tools.planning.measure_rounds import MeanRoundMeasurement

INLINE_BYTES = 90_000  # Ray sends larger tensors once to each node, smaller ones with each call


@dataclass(frozen=True)
class Layout:
    """The nodes, actors and blocks that have work. Rates are bytes a second, and infinite on a single machine."""

    nodes: int
    actors: int
    blocks: int
    model_bytes: float
    head_rate: float = math.inf
    node_rate: float = math.inf
    has_links: bool = True

    @property
    def has_remote_actors(self) -> bool:
        """Whether the actors are on other machines than the coordinator."""
        return math.isfinite(self.head_rate)

    @property
    def has_sliced_transfers(self) -> bool:
        """Whether the nodes pass on and add slices of the vectors."""
        return self.has_links and self.nodes > 1 and self.model_bytes > HEAVY

    @property
    def non_overlapped_fraction(self) -> float:
        """The share of a vector that is on its way between nodes before the first slice, or after the last."""
        return 1 / count_slices_per_node(self.model_bytes, self.nodes)


@dataclass(frozen=True)
class Traffic:
    """Bytes out of and into the head, into and out of a node, and the seconds that a round waits for either link."""

    down: float = 0.0
    up: float = 0.0
    node_down: float = 0.0
    node_up: float = 0.0
    head_s: float = 0.0
    node_s: float = 0.0

    def __add__(self, other: Traffic) -> Traffic:
        return Traffic(*(a + b for a, b in zip(vars(self).values(), vars(other).values(), strict=True)))


def traffic_through_head(down: float, up: float, layout: Layout) -> Traffic:
    """Return the traffic of so many bytes from the head to all nodes together, and back."""
    head_s = (down + up) / layout.head_rate
    node_s = (down + up) / layout.nodes / layout.node_rate
    waits = (head_s, 0.0) if head_s >= node_s else (0.0, node_s)
    return Traffic(down, up, down / layout.nodes, up / layout.nodes, *waits)


def between_nodes(size: float, layout: Layout, hidden_s: float = 0.0) -> Traffic:
    """Return the traffic of so many bytes among all nodes, of whose time ``hidden_s`` passes during training."""
    each = size / layout.nodes
    return Traffic(node_down=each, node_up=each, node_s=max(0.0, 2 * each / layout.node_rate - hidden_s))


def broadcast_and_reduce_traffic(each: MeanRoundMeasurement, layout: Layout) -> Traffic:
    """Return the traffic of the vectors that a round sends to all clients, and of the sums that come back."""
    is_large = each.sent_bytes > INLINE_BYTES * each.exchanges
    sent = each.sent_bytes - each.repeated_bytes * (is_large and layout.has_remote_actors)
    if layout.has_sliced_transfers:
        return _sliced_transfer_traffic(sent, each.sum_bytes, layout)
    # Neighbouring blocks come back as one sum.
    sums = layout.actors * max(1.0, math.log2(layout.blocks / layout.actors))
    if layout.has_remote_actors and each.sum_bytes > HEAVY * each.exchanges:
        sums = count_partial_sums_sent(layout.blocks, layout.nodes)
    return traffic_through_head(
        sent * (layout.nodes if is_large else layout.actors), sums * each.sum_bytes, layout
    )


def _sliced_transfer_traffic(sent: float, summed: float, layout: Layout) -> Traffic:
    held = summed * count_partial_sums_sent(layout.blocks, layout.nodes) / layout.nodes
    head_s = (sent + summed) / layout.head_rate
    node_s = (sent + held) / layout.node_rate
    whole_s = max(head_s, node_s) + layout.non_overlapped_fraction * min(head_s, node_s)
    return Traffic(sent, summed, sent + held, sent + held, head_s, whole_s - head_s)
