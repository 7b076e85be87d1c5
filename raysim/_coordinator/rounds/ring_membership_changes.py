"""Rounds on a ring whose clients fail, leave and join.

Each round forms a ring of the clients that are online. One that has missed a round, or was offline in between, first
fetches the state of a peer. One that fails or leaves before it has taken its steps is lost, and the ring closes without
it. So under ``Devices.dropout`` alone, the members do not depend on the links.
"""

from __future__ import annotations

import warnings
from dataclasses import replace
from typing import NamedTuple

import numpy as np
import torch

from raysim._clients.client_blocks import RoundPlan
from raysim._clients.work_counts import Work
from raysim._coordinator.prepare import PreparedExperiment
from raysim._coordinator.rounds.steps_and_deadlines import TimedRounds
from raysim._coordinator.worker_group import RunWorkerGroup
from raysim._core.server_state import ClockState, Server
from raysim._core.traits import get_component_trait
from raysim._core.warning_categories import TrainingWarning
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.channel.message_bit_packing import FLOAT
from raysim._exchange.clock.base_classes import NEVER, require_time
from raysim._exchange.clock.client_times import ClientTimes, to_nanoseconds
from raysim._exchange.clock.round_clock import RoundClock
from raysim.rules.client_models import begin
from raysim.selection.reachable_clients import no_clients_left_error

ALL_LOST = (
    "A round is skipped, and the model does not change, if too few clients of the ring take all their steps. The "
    "metric late counts those that failed or left. Let them stay longer (Devices.availability, Devices.dropout), or "
    "give them less work."
)


class JoiningWorkers(NamedTuple):
    """The clients that join in a round, the peer that each fetches from, and the bits of one fetch."""

    ids_J: np.ndarray
    peer_J: np.ndarray
    bits: int


class WorkerTimes(NamedTuple):
    """When each client begins, has its state, and ends its steps or leaves, in nanoseconds; and whether it is lost."""

    begin_N: np.ndarray
    ready_N: np.ndarray
    end_N: np.ndarray
    lost_N: np.ndarray


class RingRounds(TimedRounds):
    """Rounds with ``Devices.collectives`` on devices that fail or leave. Arguments as for ``RoundScheduler``.

    ``ServerState.ring`` has "members", the clients of the last round that was not skipped, and "until", the time at
    which each client loses its state, or -1 if it has none.
    """

    def __init__(self, prepared: PreparedExperiment, worker_group: RunWorkerGroup) -> None:
        super().__init__(prepared, worker_group)
        self._copy_rows = worker_group.copy_rows
        self._ids_N = np.arange(prepared.shards.number)

    def next(self, server: Server) -> Clients:
        """Let clients join, and return those that take all their steps; none if they are too few."""
        require_time(server.state.now)
        begin_N, online_N = self._start_times_and_online_mask(server.state.clock)
        if not online_N.any():
            raise no_clients_left_error("no client", server.state.now, server.round)
        if (
            self.prepared.simulation.rule.own_models and not server.round
        ):  # also for those that miss this round
            begin(self.clients(self.prepared.plan_round_for_clients(self._ids_N, 0), server), server)
        joins = self._sync_joining_workers(server, begin_N, online_N)
        ids = self._ids_N[online_N]
        online = self._plan(ids, server.round, uniform=False)
        schedule = self._compute_worker_times(self.times, server.state.clock, online, joins)
        counted_C = ~schedule.lost_N[online.ids_C]
        if not self.enough(int(counted_C.sum())):
            warnings.warn(ALL_LOST, TrainingWarning, stacklevel=2)
            counted_C[:] = False
        plan = online.only(counted_C, self._local_step_counts(online))
        late = online.ids_C[~counted_C]
        sent_N = joins.bits * np.bincount(joins.peer_J, minlength=len(self._ids_N))
        clock = self._build_round_clock(server, plan, online, joins)
        clock.spans.append(("late", late, begin_N[late], schedule.end_N[late]))
        clock.uncounted = schedule.lost_N[late], sent_N[late]
        clients = self.clients(plan, server, clock, late=(late, (schedule.end_N - begin_N)[late]))
        clients.throw_away(len(late), 0)
        clients.bits_C += sent_N[plan.ids_C]
        clients.add_bits(up=int(sent_N.sum()), down=int(sent_N.sum()))
        clients.note("late", schedule.lost_N.sum())
        clients.note("joined", len(joins.ids_J))
        clients.note("ring_size", clients.number)
        return clients

    def update_server_state(self, clients: Clients | Arrivals, before: Server, after: Server) -> Server:
        """Return the server after a round, with the clients whose state is up to date."""
        after = super().update_server_state(clients, before, after)
        members_N = np.isin(self._ids_N, clients.ids) if clients.number else self._ring_member_mask(before)
        until_N = np.full(len(self._ids_N), -1)
        until_N[clients.ids] = NEVER
        if self.times.devices.availability and clients.number:
            begin_N, _ = self._start_times_and_online_mask(before.state.clock)
            until_N[clients.ids] = self.times.left(clients.ids, begin_N[clients.ids])
        ring = {"members": torch.from_numpy(members_N), "until": torch.from_numpy(until_N)}
        return Server(after.x_or_deferred, after.round, replace(after.state, ring=ring), after.statistics)

    def _ring_member_mask(self, server: Server) -> np.ndarray:
        ring = server.state.ring
        return ring["members"].numpy() if ring else np.ones(len(self._ids_N), bool)

    def _local_step_counts(self, plan: RoundPlan) -> np.ndarray:
        return plan.steps_C(self.times.local, self.times.sizes_N[plan.ids_C])

    def _start_times_and_online_mask(self, clock: ClockState | None) -> tuple[np.ndarray, np.ndarray]:
        """Return when the round begins for each client, and who is online then. It waits for the first one."""
        clock = clock or ClockState(0)
        begin_N = np.full(len(self._ids_N), clock.now) if clock.ready_N is None else clock.ready_N.numpy()
        next_N = self.times.next(self._ids_N, begin_N)
        begin_N = np.maximum(begin_N, next_N.min())
        return begin_N, (next_N == begin_N) & (next_N < NEVER)

    def _sync_joining_workers(
        self, server: Server, begin_N: np.ndarray, online_N: np.ndarray
    ) -> JoiningWorkers:
        """Give a peer's rows to each client that is online but not up to date. Peers take turns, by their numbers."""
        rule = self.prepared.simulation.rule
        state = server.state
        current_N = online_N  # all build the initial model from the seed
        if state.ring:
            current_N = online_N & (begin_N < state.ring["until"].numpy())
        ids_J = self._ids_N[online_N & ~current_N]
        if not len(ids_J):
            return JoiningWorkers(ids_J, ids_J, 0)
        # If all have gone, the state of the last members stands for a checkpoint.
        peers = self._ids_N[current_N if current_N.any() else self._ring_member_mask(server)]
        peer_J = np.where(np.isin(ids_J, peers), ids_J, np.resize(peers, len(ids_J)))
        sizes = self._copy_rows(get_component_trait(rule, "fetched_rows"), peer_J, ids_J)
        if not get_component_trait(rule, "only_gossips"):
            shared = (server.x_P, *state.rule.values(), *state.optimizer.values())
            sizes += [value.numel() for value in shared if isinstance(value, torch.Tensor)]
        return JoiningWorkers(
            ids_J, peer_J, FLOAT * sum(size for size in sizes if size > 1)
        )  # counters are free

    def _compute_worker_times(
        self, times: ClientTimes, clock: ClockState | None, online: RoundPlan, joins: JoiningWorkers
    ) -> WorkerTimes:
        """Return the clients' times on some links. Those that fetch from the same peer share its link."""
        ids_C = online.ids_C
        ids_J, peer_J, bits = joins
        begin_N, _ = self._start_times_and_online_mask(clock)
        rate_J = np.minimum(times.up_N[peer_J] / np.bincount(peer_J)[peer_J], times.down_N[ids_J])
        ready_N = begin_N.copy()
        ready_N[ids_J] = np.maximum(begin_N[ids_J], begin_N[peer_J])
        ready_N[ids_J] += to_nanoseconds(times.latency_N[peer_J] + bits / rate_J)
        work = Work(rounds=times.local.optimizer.gradients)
        done_C = ready_N[ids_C] + times.compute_nanoseconds(
            ids_C, work, self._local_step_counts(online), online.round
        )
        end_N = begin_N.copy()
        lost_N = np.zeros(len(begin_N), bool)
        end_N[ids_C], lost_N[ids_C] = times.task_outcomes(ids_C, begin_N[ids_C], done_C, online.round)
        return WorkerTimes(begin_N, ready_N, end_N, lost_N)

    def _build_round_clock(
        self, server: Server, plan: RoundPlan, online: RoundPlan, joins: JoiningWorkers
    ) -> RoundClock:
        """Return the clock of the clients that are counted. A skipped round lasts until the last one is lost."""
        ids_C = plan.ids_C
        stay = self.prepared.simulation.rule.everyone and len(ids_C) > 0
        clock = RoundClock(self.times, plan, server.state, stay=stay)
        for each, before in clock.clocks_per_bandwidth():
            schedule = self._compute_worker_times(each.times, before, online, joins)
            end = 0 if len(ids_C) else int(schedule.end_N.max())
            each.set_client_start_times(schedule.begin_N[ids_C], schedule.ready_N[ids_C], end)
        return clock
