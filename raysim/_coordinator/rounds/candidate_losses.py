"""Asks candidates for their loss before a round's clients are chosen, and counts what that costs."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import replace

import numpy as np
from torch import Tensor

from raysim._clients.cohort import Cohort
from raysim._clients.work_counts import Work
from raysim._coordinator.prepare import PreparedExperiment
from raysim._core.client_kinds import Kind
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._core.traits import get_component_trait
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.channel.message_bit_packing import FLOAT
from raysim._exchange.channel.requests_and_replies import WorkerGroup
from raysim._exchange.channel.transform_pipeline import Message
from raysim._exchange.clock.round_clock import RoundClock, Span


class CandidateLossQuery:
    """The part of a round before its training. It costs nothing unless the selection asks for losses.

    Args:
        prepared: the prepared experiment.
        worker_group: the workers of its clients.
        server: the server before the round.

    Attributes:
        server: the server when training begins: with the time that has passed, and the clients' copies of the model.
        asked: the handle on the candidates; None if there are none.
    """

    def __init__(self, prepared: PreparedExperiment, worker_group: WorkerGroup, server: Server) -> None:
        self.prepared, self.worker_group, self.server, self._begin = (
            prepared,
            worker_group,
            server,
            server.state.now,
        )
        self.asked: Clients | None = None
        self._bits_up = self._bits_down = 0
        self._spans: list[Span] = []

    def losses(self, ids_C: np.ndarray) -> np.ndarray:
        """Return the losses of these clients, in their order; NaN for those that have left when training begins."""
        prepared, server = self.prepared, self.server
        if self.asked:
            raise ConfigError(
                "Simulation.selection calls Pool.ask_loss twice in a round. Ask all candidates at once."
            )
        if not prepared.simulation.rule.exchanges:
            raise ConfigError(
                f"Simulation.selection asks clients for their loss, but with {type(prepared.simulation.rule).__name__} "
                "no messages are sent. Use another selection."
            )
        if prepared.channel.group_N is not None:
            raise ConfigError(
                "Simulation.selection asks candidates for the loss of the global model, but under "
                f"{type(prepared.simulation.rule).__name__} each group has another. Use a selection that reads past "
                "losses, such as Oort."
            )
        plan = prepared.plan_round_for_clients(ids_C, server.round)
        clock = prepared.times and RoundClock(prepared.times, plan, server.state, leave=True)
        channel = replace(prepared.channel, uplink=())  # its transforms are for updates
        asked = self.asked = Clients(
            self.worker_group, plan, prepared.P, prepared.shards.number, channel, server.state, clock
        )
        # A rule with its own downlink keeps all clients up to date, and counts the bits for that itself.
        model = Message(server.x_P, bits=0) if prepared.simulation.rule.own_downlink else server.x_P
        factors = get_component_trait(prepared.simulation.rule, "weight_factors") if prepared.kinds else None
        loss_C = (
            asked.rows(functools.partial(candidate_loss, factors=factors), model, width=1)[:, 0]
            .double()
            .numpy()
        )
        self.server = replace(
            server, state=replace(server.state, downlink=asked.skipped(server).state.downlink)
        )
        replies = self._wait(clock) if clock else len(ids_C)
        self._bits_up, self._bits_down = FLOAT * replies, asked.bits_down
        order = np.argsort(plan.ids_C)
        return np.where(
            self.still_online_mask(ids_C), loss_C[order[plan.ids_C.searchsorted(ids_C, sorter=order)]], np.nan
        )

    def send_model_to_non_candidates(self, ids_C: np.ndarray) -> None:
        """Send the candidates' model to those of the chosen clients that were no candidates."""
        if not self.asked or not len(others := np.setdiff1d(ids_C, self.asked.ids)):
            return
        bits = int(self.asked.received_by(others).sum())
        self._bits_down += bits
        if self.prepared.times and bits:
            plan = self.prepared.plan_round_for_clients(others, self.server.round)
            clock = RoundClock(self.prepared.times, plan, self.server.state, leave=True)
            clock.exchange(self.asked.received_by(plan.ids_C), Work(), None)
            clock.end()
            self._wait(clock)

    def idle(self, until: int) -> None:
        """Wait until a time, unless it has passed."""
        if self.prepared.times and until > self.server.state.now:
            empty = self.prepared.plan_round_for_clients(np.empty(0, np.int64), self.server.round)
            clock = RoundClock(self.prepared.times, empty, self.server.state, until)
            clock.end()
            self._update_server_clock(clock)

    def still_online_mask(self, ids_C: np.ndarray) -> np.ndarray:
        """Return whether each client has stayed since the round began, [C] bool."""
        times = self.prepared.times
        if not (self.asked and times and times.devices.availability):
            return np.ones(len(ids_C), bool)
        return self._departure_times(ids_C) > self.server.state.now + times.margin

    def add_query_costs(self, clients: Clients) -> None:
        """Add these costs to those of the round's cohort."""
        clients.add_bits(self._bits_up, self._bits_down)
        if clients.clock:
            clients.clock.spans[:0] = self._spans

    def _departure_times(self, ids_C: np.ndarray) -> np.ndarray:
        times = self.prepared.times
        assert times is not None
        return times.left(ids_C, times.next(ids_C, self._begin))

    def _wait(self, clock: RoundClock) -> int:
        """Go on to the time at which all of a clock's clients are done or have left, and return how many are done."""
        times, done = clock.times, len(clock.ids_C)
        if times.devices.availability:
            left_C = self._departure_times(clock.ids_C)
            early_C = times.rounded_time(left_C) < times.rounded_time(clock.ready_C)
            clock.ready_C, done = np.where(early_C, left_C, clock.ready_C), done - int(early_C.sum())
            clock.now = max(self.server.state.now, int(clock.ready_C.max()))
        self._spans += [(what, ids, a, np.minimum(b, clock.ready_C)) for what, ids, a, b in clock.spans]
        self._update_server_clock(clock)
        return done

    def _update_server_clock(self, clock: RoundClock) -> None:
        self.server = replace(self.server, state=replace(self.server.state, clock=clock.state))


def candidate_loss(cohort: Cohort, x_P: Tensor, factors: Callable[[Kind], Tensor | None] | None) -> Tensor:
    """Return each client's loss on all of its examples, [C, 1], with its kind's ``Rule.weight_factors``."""
    factor_P = factors(cohort.kinds[cohort.kind]) if factors and cohort.kinds else None
    return cohort.loss(x_P if factor_P is None else x_P * factor_P.to(x_P.device)).unsqueeze(1)
