"""Warns of settings and model components that a rule ignores, which shows only after the rule has run."""

from __future__ import annotations

import warnings

import torch

from raysim._clients.optimizer_formulas import is_plain
from raysim._clients.work_counts import STEPS
from raysim._coordinator.prepare import PreparedExperiment
from raysim._core.optimizer_calls import is_user_optimizer
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._core.user_training_components import NOT_ON_ROWS
from raysim._core.warning_categories import UnusedFieldWarning
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.channel.clients_api import Clients
from raysim._experiment.component_compatibility import warn_of_unused_step_settings

ONLY_GRADIENTS = (
    "{rule} only asks its clients for gradients, so Local.optimizer takes no step, and of {optimizer!r} nothing but "
    "the learning rate can have an effect. To apply its momentum, weight decay or other settings, call cohort.update, "
    "or give the rule a field with this optimiser for server.step. Otherwise write SGD with lr alone."
)
STILL_STATISTICS = (
    "The weights change, but the running statistics of batch normalisation do not, so evaluation would use their "
    "initial values. They reach the server only if the client function that computes gradients also returns rows "
    "[C, P]. In models that clients keep, they change only if these very rows are passed to cohort.train or "
    "cohort.gradient. Do that, or set evaluation.statistics=reestimated."
)


def check_for_unused_settings(
    prepared: PreparedExperiment, clients: Clients | Arrivals, before: Server, after: Server
) -> None:
    """Refuse rounds that bypass the user's training code or the running statistics, and warn of ignored settings."""
    sim = prepared.simulation
    took_gradients = clients.passed or clients.stepped
    equivalent = prepared.setup.equivalent
    if (
        (prepared.local.is_own or (equivalent and equivalent.counts_steps))
        and took_gradients
        and STEPS not in clients.reports
    ):
        raise ConfigError(NOT_ON_ROWS)
    if not before.round and clients.passed and not clients.stepped:
        warn_of_unused_step_settings(sim, prepared.network.draws)
    # A rule may only collect gradients in its first round.
    if not took_gradients or after.round != min(2, sim.rounds):
        return
    uses_optimizer = any(work.trains or work.reads_optimizer for work in clients.works)
    if prepared.channel.own_rule and not uses_optimizer and not is_plain(prepared.local.optimizer):
        warnings.warn(
            ONLY_GRADIENTS.format(rule=type(sim.rule).__name__, optimizer=sim.local.optimizer),
            UnusedFieldWarning,
            stacklevel=2,
        )
    if sim.rule.personal and sim.rule.own_models and any(work.trains for work in clients.works):
        return  # the clients' models are evaluated, and each has its own running statistics
    if (prepared.channel.own_rule or is_user_optimizer(sim.local.optimizer)) and _has_unchanged_running_stats(
        prepared, after
    ):
        raise ConfigError(STILL_STATISTICS)


def _has_unchanged_running_stats(prepared: PreparedExperiment, server: Server) -> bool:
    """Return whether the weights have changed while the batch-norm statistics still have their initial values."""
    S = prepared.statistics
    if (
        not S
        or not prepared.network.running.names
        or prepared.simulation.evaluation.statistics == "reestimated"
    ):
        return False
    is_still_P = torch.isclose(server.x_P, prepared.initial())
    return bool(is_still_P[-S:].all() and not is_still_P.all())
