"""The server's side of DP-SGD: calibrates the noise, counts each client's gradients, and tracks its budget.

Clients report how many private gradients they have computed. Those of late clients, whose work is not simulated, count
as planned: their messages may still arrive.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace

import numpy as np
import torch

from raysim._clients.client_blocks import PerClientOverrides
from raysim._clients.dpsgd.poisson_batch import GRADIENTS
from raysim._core import streams
from raysim._core.local_training_settings import Local
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.channel.clients_api import Clients
from raysim._exchange.channel.privacy_read_tracking import EXAMPLE_EPSILON
from raysim._exchange.clock.base_classes import NoMoreRounds
from raysim._exchange.experiment_protocol import Experiment
from raysim._exchange.rule import Rule
from raysim.privacy.accounting import import_dp_accounting
from raysim.privacy.example_accounting import (
    Accountant,
    PLDAccountant,
    epsilon,
    min_noise_multiplier,
    pld_epsilon,
)
from raysim.privacy.noise_calibration import ReleasePlan
from raysim.rules.asynchronous import Asynchronous

NOISE = "example_noise_multiplier"
HOLDS = "holds "  # with a column of ε, the entry of the state that epsilon_validity.py keeps
WORST = "epsilon"  # the other entries of the state are each client's gradients, by noise multiplier


def calibrate_dpsgd_noise(simulation: Experiment, sizes_N: np.ndarray) -> Local:
    """Return an experiment's local training, with the noise that the budget of ``Local.privacy`` needs.

    Raises:
        ConfigError: a package is missing, or no noise meets the budget.
    """
    local = simulation.local
    privacy = local.privacy
    if privacy is not None and privacy.accountant == "pld" and import_dp_accounting() is None:
        raise ConfigError(
            "DPSGD.accountant 'pld' needs the package dp-accounting. Install it: pip install dp-accounting"
        )
    if privacy is None or privacy.epsilon is None or privacy.noise_multiplier is not None:
        return local
    gradients_N = _planned_steps_per_client(simulation, sizes_N) * _gradients_per_step(simulation)
    spent = pld_epsilon if privacy.accountant == "pld" else epsilon
    sigma = min_noise_multiplier(
        _batch_sampling_rates(local, sizes_N), gradients_N, privacy.epsilon, privacy.delta, spent
    )
    return replace(local, privacy=replace(privacy, noise_multiplier=sigma))


def _batch_sampling_rates(local: Local, sizes_N: np.ndarray) -> np.ndarray:
    return np.minimum(sizes_N, local.examples_per_step or sizes_N) / sizes_N


def _gradients_per_step(simulation: Experiment) -> int:
    return simulation.rule.gradients_per_step * simulation.local.optimizer.gradients


def _planned_steps_per_client(simulation: Experiment, sizes_N: np.ndarray) -> np.ndarray:
    """Return each client's local steps in the run, if it takes part as often as any."""
    sim = simulation
    rule = simulation.rule
    N = len(sizes_N)
    if isinstance(rule, Asynchronous):
        rounds = _likely_max_client_arrivals(sim.rounds * rule.arrivals, N, sim.cohort_size(N))
    else:
        rounds = int(ReleasePlan.of(sim, N, "client").most)
    if type(rule).drawn_steps is not Rule.drawn_steps:
        drawn = [
            rule.drawn_steps(sim.local, streams.key(sim.seed, r, "local steps")) for r in range(sim.rounds)
        ]
        if None not in drawn:
            return np.full(N, np.sort(np.array(drawn))[::-1][:rounds].sum())
    return rounds * sim.local.steps_of(sizes_N)


def _likely_max_client_arrivals(arrivals: int, clients: int, working: int) -> int:
    """Return how often the busiest of equally fast clients arrives, in most runs."""
    if working == clients:
        return math.ceil(arrivals / clients)
    from scipy.stats import binom  # imported late, because it takes a second

    return int(binom.ppf(1 - 0.1 / clients, arrivals, 1 / clients))


class DpsgdBudgetTracker:
    """Keeps the accounts of a run with ``Local.privacy``, in ``ServerState.privacy``.

    Args:
        simulation: the experiment.
        local: its local training, with the noise multiplier.
        sizes_N: each client's number of examples.
    """

    def __init__(self, simulation: Experiment, local: Local, sizes_N: np.ndarray) -> None:
        assert local.privacy is not None
        self.simulation = simulation
        self.privacy = local.privacy
        self._rate_N = _batch_sampling_rates(local, sizes_N)
        self._steps_N = local.steps_of(sizes_N)
        self._per_step = _gradients_per_step(simulation)
        self._name = repr(float(self.privacy.sigma))
        self._accountant: Accountant | None = None

    def _accountant_and_gradient_counts(self, server: Server) -> tuple[Accountant, np.ndarray]:
        """Return the accountant, and each client's gradients with this run's noise so far."""
        privacy = self.privacy
        state = server.state.privacy
        if self._accountant is None:
            names = [n for n in sorted(state) if n not in (WORST, self._name) and not n.startswith(HOLDS)]
            earlier = {float(name): state[name].numpy() for name in names}
            kind = PLDAccountant if privacy.accountant == "pld" else Accountant
            self._accountant = kind(self._rate_N, privacy.sigma, privacy.delta, earlier)
        done = state.get(self._name)
        return self._accountant, np.zeros(len(self._rate_N), np.int64) if done is None else done.numpy()

    def eligible(self, server: Server, steps_1: np.ndarray | None) -> np.ndarray | None:
        """Return which clients can afford another round, [N] bool; None without a budget.

        Args:
            server: the server before the round.
            steps_1: the round's local steps, if the rule draws them.

        Raises:
            NoMoreRounds: none can.
        """
        if self.privacy.epsilon is None:
            return None
        accountant, done_N = self._accountant_and_gradient_counts(server)
        after_N = done_N + self._per_step * (self._steps_N if steps_1 is None else steps_1)
        able_N = accountant.affords(after_N, self.privacy.epsilon)
        if not able_N.any() and not server.round:
            raise ConfigError(
                f"With DPSGD.noise_multiplier {self.privacy.sigma:g}, the first round would exceed epsilon "
                f"{self.privacy.epsilon:g} for every client. Leave noise_multiplier out, or increase one of the two."
            )
        if not able_N.any():
            raise NoMoreRounds(
                f"Every client has spent its privacy budget of {self.privacy.epsilon:g}: the run ends after round "
                f"{server.round}."
            )
        return able_N

    def update_server_state(
        self,
        clients: Clients | Arrivals,
        before: Server,
        after: Server,
        tasks: Callable[[np.ndarray, int], PerClientOverrides],
    ) -> Server:
        """Return the server with the round's privacy cost added to its accounts, and note the metrics.

        Args:
            clients: the round's cohort.
            before: the server before the round.
            after: the server after it.
            tasks: returns the steps of a round's clients.
        """
        counted_C = np.zeros(clients.number, np.int64)
        for name in [name for name in clients.reports if name.startswith(GRADIENTS)]:
            counted_C += np.nan_to_num(clients.reports.pop(name)).astype(np.int64)
        if not self.privacy.sigma:
            return after
        ids_C, gradients_C = self._include_late_clients(clients, counted_C, tasks)
        accountant, done_N = self._accountant_and_gradient_counts(before)
        done_N = done_N.copy()
        state = before.state.privacy
        np.add.at(done_N, ids_C, gradients_C)  # a client may arrive twice
        worst = max(float(state.get(WORST, 0.0)), accountant.worst(ids_C, done_N[ids_C]))
        clients.note(EXAMPLE_EPSILON, worst)
        clients.note(NOISE, self.privacy.sigma)
        spent = {self._name: torch.from_numpy(done_N), WORST: torch.tensor(worst, dtype=torch.float64)}
        return replace(after, state=replace(after.state, privacy={**state, **spent}))

    def _include_late_clients(
        self,
        clients: Clients | Arrivals,
        counted_C: np.ndarray,
        tasks: Callable[[np.ndarray, int], PerClientOverrides],
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return all clients that began a round, and their gradients."""
        ids_C = clients.ids
        late = np.empty(0, np.int64)
        if isinstance(clients, Clients):
            given_C = clients.plan.tasks.steps_C
            late = clients.late[0] if clients.late else late
        else:
            given_C = clients.given_steps_C
        if len(late) or self.privacy.epsilon is not None:
            self._reject_undeclared_gradients(counted_C, self._steps_N[ids_C] if given_C is None else given_C)
        if not len(late):
            return ids_C, counted_C
        begun = np.sort(np.r_[ids_C, late])
        given = tasks(begun, clients.round).steps_C
        steps = self._steps_N[late] if given is None else given[begun.searchsorted(late)]
        return np.r_[ids_C, late], np.r_[counted_C, self._per_step * steps]

    def _reject_undeclared_gradients(self, counted_C: np.ndarray, steps_C: np.ndarray) -> None:
        """Refuse a rule or an optimiser that computes more gradients than it declares."""
        over_C = counted_C > self._per_step * steps_C
        if over_C.any():
            c = int(over_C.argmax())
            sim = self.simulation
            raise ConfigError(
                f"A client computed {counted_C[c]} private gradients in a round of {steps_C[c]} local steps, but "
                f"Local.privacy has planned with {self._per_step} for each step. Declare them in your class: "
                f"{type(sim.rule).__name__}.gradients_per_step is {sim.rule.gradients_per_step}, and "
                f"{type(sim.local.optimizer).__name__}.gradients is {sim.local.optimizer.gradients}."
            )
