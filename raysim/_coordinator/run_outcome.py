"""The outcome of a run, and its running totals."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from torch import nn

from raysim._core.server_state import Server
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.channel.clients_api import Clients

if TYPE_CHECKING:
    from pandas import DataFrame


@dataclass
class RunOutcome:
    """What the coordinator returns when a run ends: its status, final server, metrics and totals.

    Args:
        status: "finished", "diverged" or "stopped".
        server: the server after the last round or, if the run diverged, after the round before.
        rows: metrics of every evaluated round.
        backend: the name of the backend that trained the clients.
        block: clients per block.
        seconds: wall time spent in rounds, excluding start-up and evaluation.
        totals: rounds, bits, client updates, examples and tokens, including those after the last evaluation.
        module: the network as initialised; None if it was not kept.
        clients: tables of results by client, one for each round in which they were measured.
        reason: why the run ended before its last round, in words; "" if it did not.
        data_notes: the preprocessing applied before the run.
        cohorts: the clients of each round, if they are recorded and the run has no folder.
        shapes: the shape of each tensor in the flat parameter vector, by name.
    """

    status: str
    server: Server
    rows: list[dict[str, Any]]
    backend: str
    block: int
    seconds: float
    totals: dict[str, float] = field(default_factory=dict)
    module: nn.Module | None = None
    clients: list[DataFrame] = field(default_factory=list)
    reason: str = ""
    data_notes: Mapping[str, Any] = field(default_factory=dict)
    cohorts: list[DataFrame] = field(default_factory=list)
    shapes: dict[str, list[int]] = field(default_factory=dict)


@dataclass
class RunningTotals:
    """Running totals of a run's traffic, client updates, wall time and data, which checkpoints record.

    ``examples_seen`` and ``tokens_seen`` are None, and left out of the metrics, if the run was begun by an earlier
    release that did not count them. ``tokens_seen`` is also None for data without tokens.
    """

    bits_up: int = 0
    bits_down: int = 0
    client_updates: int = 0
    seconds: float = 0.0
    examples_seen: int | None = None
    tokens_seen: int | None = None

    def see(self, examples: int, length: int | None) -> None:
        """Count ``examples`` more examples of ``length`` tokens each; ``length`` is None for data without tokens."""
        if self.examples_seen is not None:
            self.examples_seen += examples
            self.tokens_seen = length and length * self.examples_seen

    def add(self, clients: Clients | Arrivals, seconds: float) -> None:
        """Add a round's costs."""
        self.bits_up, self.bits_down = self.bits_up + clients.bits_up, self.bits_down + clients.bits_down
        self.client_updates, self.seconds = self.client_updates + clients.trained, self.seconds + seconds

    def row(self) -> dict[str, float]:
        """Return the totals as columns of the metrics."""
        return {name: total for name, total in vars(self).items() if total is not None}

    def totals(self, round: int) -> dict[str, float]:
        """Return the totals of a run after a round."""
        return {"round": round} | {name: total for name, total in self.row().items() if name != "seconds"}
