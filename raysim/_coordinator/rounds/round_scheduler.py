"""Chooses the clients of each round, and builds the handle through which the rule reaches them.

Subclasses with simulated time are in ``steps_and_deadlines.py``, ``ring_membership_changes.py`` and
``asynchronous.py``.
"""

from __future__ import annotations

import functools
import warnings
from collections.abc import Callable
from dataclasses import replace
from typing import Any, TypeVar, cast

import numpy as np

from raysim._clients.client_blocks import ALIKE, PerClientOverrides, RoundPlan
from raysim._clients.client_state import BOTH_WRITE, DRAWN_TWICE
from raysim._coordinator.preparation.initial_models import initial_models
from raysim._coordinator.prepare import PreparedExperiment
from raysim._coordinator.privacy.dpsgd_budgets import DpsgdBudgetTracker
from raysim._coordinator.privacy.hidden_cohort_size import EmptyCohort, SecretCohort
from raysim._coordinator.privacy.unprotected_settings import LOSSES_READ, epsilon_columns
from raysim._coordinator.rounds.add_byzantine_clients import AttackerParticipation
from raysim._coordinator.rounds.candidate_losses import CandidateLossQuery
from raysim._coordinator.rounds.weigh_workers_by_tokens import weigh_by_tokens
from raysim._core.local_training_settings import fit_rule
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._core.traits import get_component_trait
from raysim._core.warning_categories import TrainingWarning
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.channel.at_server.batch_norm_averaging import ServerRunningStatistics
from raysim._exchange.channel.at_server.means_kept_on_workers import WorkerHeldSums
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.channel.privacy_read_tracking import EPSILON
from raysim._exchange.channel.requests_and_replies import WorkerGroup
from raysim._exchange.clock.base_classes import SECOND, NoMoreRounds
from raysim._exchange.clock.round_clock import RoundClock
from raysim._exchange.evaluation.client_names import client_names
from raysim.privacy.noise_calibration import secret_poisson_mean_size
from raysim.selection import Uniform, history
from raysim.selection.chosen_ids import Roll, parse_selected_cohort
from raysim.selection.compatibility_checks import component_needing_all_clients
from raysim.selection.pool import Pool
from raysim.selection.reachable_clients import Reach

C = TypeVar("C", bound=Clients)

TOO_FEW = (
    "A round is skipped, and the model does not change, if Simulation.selection chooses no client, or fewer than the "
    "rule needs. The metric client_updates does not grow in such rounds."
)


class RoundScheduler:
    """Schedules rounds without simulated time: the selection chooses the cohort, and all its clients reply.

    Args:
        prepared: the prepared experiment.
        worker_group: the workers of its clients.
    """

    def __init__(self, prepared: PreparedExperiment, worker_group: WorkerGroup) -> None:
        self.prepared = prepared
        self.worker_group = worker_group
        sim = prepared.simulation
        self.recording = sim.record is not None
        self._roll = Roll(
            prepared.shards.number, lambda: client_names(prepared.setup.dataset, prepared.shards)
        )
        self._protected = _setting_that_claims_privacy(prepared)
        self._spending = sim.local.privacy and DpsgdBudgetTracker(
            sim, prepared.setup.local, prepared.shards.sizes_N
        )
        self._expected = secret_poisson_mean_size(sim, prepared.shards.number)
        self._pool: Pool | None = None  # of the round in progress
        self._candidates: Clients | None = None  # the clients that reported losses for that round's selection
        self._held_sums = WorkerHeldSums(worker_group)
        self._attackers = AttackerParticipation(sim, prepared.channel.uplink, prepared.shards.number)
        self._attackers.warn_if_attackers_may_be_absent()

    def leave_model_on_actors(self, clients: Clients | Arrivals) -> None:
        """Let a model that the rule only observes stay on the actors, in a round that is not evaluated.

        Running statistics and the record of each round read the model anyway.
        """
        is_read = self.prepared.statistics or self.recording
        is_remote = self.prepared.simulation.placement.actors or getattr(
            self.worker_group, "counts_traffic", False
        )
        if type(clients) is Clients and is_remote and not is_read:
            clients.held_sums = self._held_sums

    def eligible(self, server: Server) -> np.ndarray | None:
        """Return which clients may take part in the round that begins with this server, [N] bool; None for all."""
        if self._spending is None:
            return None
        return self._spending.eligible(server, self.prepared.tasks(1, server.round).steps_C)

    def next(self, server: Server) -> Clients | Arrivals:
        """Return the rule's handle on the clients of the round that begins with this server.

        Raises:
            NoMoreRounds: no client is eligible, or none is available, now or later.
        """
        selection = self.prepared.simulation.selection
        reach = self.reach(server)
        if type(selection) is Uniform:  # fast path: a pool and its checks would slow down small rounds
            ids, uniform = self._attackers.cohort(reach)
            plan = self._plan(ids, server.round, uniform)
            self._announce_next_round_plan(plan)
            return self.begin_cohort(plan, server)
        candidates = CandidateLossQuery(self.prepared, self.worker_group, server)
        pool = Pool(
            reach, self._roll, server.state.selection, selection.remembers, candidates.losses, self._protected
        )
        ids, weight = parse_selected_cohort(
            selection.choose(pool), self._roll, reach, type(selection).__name__
        )
        ids, weight = self._drop_offline_clients(ids, weight, reach, candidates)
        plan = self._plan(ids, server.round, uniform=False, draw_C=self._number_repeated_draws(ids))
        plan = replace(plan, expected=self._expected if reach.everyone else 0)
        if weight is not None:
            plan = replace(plan, weight_C=weight[ids.searchsorted(plan.ids_C)])
        self._pool = pool
        self._candidates = candidates.asked
        try:
            clients = self.begin_cohort(plan, candidates.server)
        finally:
            self._candidates = None
        candidates.add_query_costs(clients)
        if pool.losses_read:
            clients.withdraw((EPSILON,), LOSSES_READ)
        return clients

    def _announce_next_round_plan(self, plan: RoundPlan) -> None:
        """Tell the client actors the next round's plan in advance, if it depends on nothing but the seed."""
        prepared = self.prepared
        expect = getattr(self.worker_group, "expect_round", None)
        is_regular = plan.uniform and plan.tasks is ALIKE and not prepared.kinds
        if (
            expect
            and is_regular
            and prepared.cohort < prepared.shards.number
            and plan.round + 1 < prepared.simulation.rounds
        ):
            expect(functools.partial(prepared.plan, plan.round + 1))

    def _number_repeated_draws(self, ids: np.ndarray) -> np.ndarray | None:
        """Return how often each of these sorted ids occurs before its place; None if all differ."""
        draw_C = np.arange(len(ids)) - ids.searchsorted(ids)
        if not draw_C.any():
            return None
        prepared, sim = self.prepared, self.prepared.simulation
        obstacles = {
            "the privacy accounting covers one update a round": self._protected or prepared.channel.protects,
            "Simulation.devices has one time a round for each client": prepared.times,
            "with the partition Shared both would read the same examples": prepared.shards.is_shared,
            f"under {type(sim.rule).__name__} each client has one model of its own": sim.rule.personal,
            BOTH_WRITE: getattr(self.worker_group, "keeps_rows", False),  # before it moves to two actors
        }
        if reason := next((text for text, applies in obstacles.items() if applies), None):
            raise ConfigError(DRAWN_TWICE.format(reason))
        return draw_C

    def _plan(
        self, ids: np.ndarray, round: int, uniform: bool, draw_C: np.ndarray | None = None
    ) -> RoundPlan:
        tasks = self.tasks(ids, round)
        tasks = tasks if draw_C is None else replace(tasks, draw_C=draw_C)
        plan = self.prepared.plan_round_for_clients(ids, round, tasks)
        plan = weigh_by_tokens(plan, self.prepared)
        return plan if uniform else replace(plan, uniform=False)

    def reach(self, server: Server) -> Reach:
        """Return the clients that the selection may choose from in the round that begins with this server.

        Raises:
            NoMoreRounds: too few are eligible.
        """
        prepared = self.prepared
        sim = self.prepared.simulation
        eligible_N = self.eligible(server)
        number = prepared.shards.number if eligible_N is None else int(eligible_N.sum())
        if number == prepared.shards.number:
            eligible_N = None
        elif component_needing_all_clients(sim.rule, sim.local, sim.devices) or not self.enough(
            min(number, prepared.cohort)
        ):
            who = f"Only {number} of {prepared.shards.number} clients" if number else "No client"
            too_few = ", too few for this experiment" if number else ""
            raise NoMoreRounds(
                f"{who} may still take part{too_few}: the run ends after round {server.round}."
            )
        return Reach(
            sim.seed,
            server.round,
            prepared.shards,
            prepared.cohort,
            prepared.times,
            server.state.now,
            eligible_N,
        )

    def _drop_offline_clients(
        self, ids: np.ndarray, weight: np.ndarray | None, reach: Reach, candidates: CandidateLossQuery
    ) -> tuple[np.ndarray, np.ndarray | None]:
        """Return those of the chosen clients that begin to train, with their weights; none if they are too few."""
        candidates.send_model_to_non_candidates(ids[candidates.still_online_mask(ids)])
        online = candidates.still_online_mask(ids)
        if not self.enough(int(online.sum())):
            online[:] = False
            if len(ids) or not get_component_trait(
                self.prepared.simulation.selection, "may_choose_nobody", inherited=False
            ):
                warnings.warn(TOO_FEW, TrainingWarning, stacklevel=2)
                candidates.idle(reach.arrival())  # or all later rounds would find the same clients offline
        if weight is not None:
            weight = weight[online]
        return ids[online], weight

    def enough(self, number: int) -> bool:
        """Return whether the rule can run a round with so many clients."""
        if not number:
            return False
        prepared = self.prepared
        try:
            fit_rule(prepared.simulation.rule, prepared.shards.number, number, prepared.simulation.local)
        except ConfigError:
            return False
        return True

    def tasks(self, ids: np.ndarray, round: int) -> PerClientOverrides:
        """Return the numbers of local steps of a round's clients, if they differ from those of ``Local``."""
        return self.prepared.tasks(len(ids), round)

    def begin_cohort(self, plan: RoundPlan, server: Server) -> Clients:
        """Return the handle on a cohort that begins to train."""
        return self.clients(plan, server)

    def finish_empty_round(
        self, clients: Clients, server: Server, run: Callable[[Clients, Server], Server]
    ) -> Server:
        """Return the server after a round in which no client is counted.

        Args:
            clients: the empty cohort.
            server: the server before the round.
            run: runs the rule's round, which adds its noise if it must stay secret that the cohort was empty.
        """
        after = clients.skipped(server)
        if not clients.plan.expected:
            return after
        plan = self.prepared.plan_round_for_clients(
            np.zeros(1, np.int64), server.round, self.prepared.tasks(1, server.round)
        )
        plan = replace(plan, uniform=False, expected=clients.plan.expected)
        empty = self.clients(plan, after, kind=EmptyCohort, recording=False)
        after = run(empty, after)
        clients.notes |= empty.notes
        clients.withdrawn |= empty.withdrawn
        clients.add_bits(down=(empty.received - empty.received_alone) * clients.total)
        return after

    def update_server_state(self, clients: Clients | Arrivals, before: Server, after: Server) -> Server:
        """Return the server after a round, with what it keeps for the selection and for ``Local.privacy``."""
        if self._spending:
            after = self._spending.update_server_state(clients, before, after, self.tasks)
        pool = self._pool
        self._pool = None
        if pool is None or not isinstance(clients, Clients):
            return after
        kept = history.selection_state_to_tensors(pool.state)
        if self.prepared.simulation.selection.remembers:
            kept |= history.append_round_to_history(
                before.state.selection, pool.total, before.round, _cohort_outcome(clients)
            )
        return replace(after, state=replace(after.state, selection=kept))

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
        prepared = self.prepared
        statistics = None
        rule = prepared.simulation.rule
        if (
            prepared.statistics
            and rule.waits
            and not prepared.channel.protects
            and not get_component_trait(rule, "several_models")
        ):
            statistics = ServerRunningStatistics(server.x_P, prepared.statistics, prepared.channel.own_rule)
        options = {"statistics": statistics, "recording": self.recording} | options
        if plan.expected and kind is Clients:
            kind = cast("Callable[..., C]", SecretCohort)
        clients = kind(
            self.worker_group,
            plan,
            prepared.P,
            prepared.shards.number,
            prepared.channel,
            server.state,
            clock,
            **options,
        )
        clients.model = prepared.setup.module, prepared.network, prepared.layout
        clients.begin_from(server)
        clients.dataset = prepared.setup.dataset
        clients.share_examples = prepared.shards.sharing is not None
        clients.initial_models = functools.partial(initial_models, prepared)
        if self._candidates:
            clients.hold(self._candidates)
        return clients


def _setting_that_claims_privacy(prepared: PreparedExperiment) -> str:
    """Return the name of the setting that claims privacy; "" for no claim, or for an ε that can be withdrawn."""
    sim = prepared.simulation
    if sim.local.privacy:
        return "Local.privacy"
    noised = any(getattr(transform, "delta", None) for transform in sim.uplink)
    return "the noise in Simulation.uplink" if noised and EPSILON not in epsilon_columns(sim) else ""


def _cohort_outcome(clients: Clients) -> history.CohortOutcome:
    """Return ids, lateness, losses and seconds of a round's clients: first the counted ones, then the late ones."""
    late, taken = clients.late or (np.empty(0, np.int64), np.empty(0))
    unknown = np.full(clients.number, np.nan)
    seconds_C = np.r_[clients.clock.elapsed_ns_C if clients.clock else unknown, taken] / SECOND
    loss_C = np.r_[clients.reports.get("train_loss", unknown), np.full(len(late), np.nan)]
    is_late_C = np.arange(len(loss_C)) >= clients.number
    return history.CohortOutcome(np.r_[clients.ids, late], is_late_C, loss_C, seconds_C)
