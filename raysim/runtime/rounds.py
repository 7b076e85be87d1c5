"""Who takes part in the next round. ``timed_round.py`` and ``asynchronous.py`` have the other two kinds of rounds."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from raysim.channel.arrivals import Arrivals
from raysim.channel.clients import Clients
from raysim.channel.exchange import Fleet
from raysim.channel.server_statistics import ServerStatistics
from raysim.clock.round_clock import RoundClock
from raysim.core.server import Server
from raysim.engine.round_plan import RoundPlan
from raysim.runtime.prepare import Prepared

C = TypeVar("C", bound=Clients)


class Rounds:
    """Rounds without simulated time: the cohort is drawn uniformly, and all of it answers.

    Args:
        ready: the prepared experiment.
        fleet: the hosts of its clients.
    """

    def __init__(self, ready: Prepared, fleet: Fleet) -> None:
        self.ready, self.fleet = ready, fleet
        self.recording = ready.simulation.record is not None

    def next(self, server: Server) -> Clients | Arrivals:
        """Return the rule's handle on the clients of the round that begins with this server.

        Raises:
            NoMoreRounds: no client is available, now or later.
        """
        return self.clients(self.ready.plan(server.round), server)

    def clients(
        self,
        plan: RoundPlan,
        server: Server,
        clock: RoundClock | None = None,
        kind: Callable[..., C] = Clients,
        **options: Any,
    ) -> C:
        """Return a handle on given clients.

        Args:
            plan: the clients and their blocks.
            server: the server before the round.
            clock: their simulated time.
            kind: ``Clients``, or a subclass.
            options: more arguments of ``Clients``.
        """
        ready, statistics = self.ready, None
        if ready.statistics and ready.simulation.rule.waits and not ready.channel.protects:
            statistics = ServerStatistics(server.x_P[-ready.statistics :])
        options = {"statistics": statistics, "recording": self.recording} | options
        return kind(
            self.fleet, plan, ready.P, ready.shards.number, ready.channel, server.state, clock, **options
        )
