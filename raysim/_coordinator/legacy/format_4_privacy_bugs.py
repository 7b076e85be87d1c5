"""What the releases up to format 4 got wrong in private runs. A wrong ε is withdrawn on resuming."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from raysim._clients.hardware.global_random_generators import contains_user_code
from raysim._coordinator.privacy.unprotected_settings import (
    epsilon_columns,
    find_privacy_leaks,
    find_privacy_mechanism,
)
from raysim._exchange.channel.privacy_read_tracking import EPSILON
from raysim.privacy import AdaptiveClip, GaussianMechanism
from raysim.privacy.clip import Clipping
from raysim.privacy.noise_calibration import secret_poisson_mean_size
from raysim.rules import GossipAGA
from raysim.selection import Oort, PowerOfChoice

if TYPE_CHECKING:
    from raysim._coordinator.prepare import PreparedExperiment


def format_4_privacy_bugs(prepared: PreparedExperiment) -> Iterator[str]:
    """Yield a clause for each fault of clipping or privacy that may have affected an experiment."""
    simulation = prepared.simulation
    for column in epsilon_columns(simulation):
        for fault in legacy_epsilon_bugs(prepared, column):
            yield f"{column} {fault} (do not rely on its stored values; it is NaN from here on)"
    if simulation.keep and EPSILON in epsilon_columns(simulation):
        yield "the server's model held the mean of the clients' kept layers, which epsilon did not cover"
    clippings = [part.clip if isinstance(part, GaussianMechanism) else part for part in simulation.uplink]
    clippings = [part for part in clippings if isinstance(part, Clipping)]
    if any(isinstance(part, AdaptiveClip) for part in clippings[:-1]):
        yield "AdaptiveClip followed the rows that a later transform had clipped"


def legacy_epsilon_bugs(prepared: PreparedExperiment, column: str) -> Iterator[str]:
    """Yield what was wrong with a column of ε, or was not checked."""
    simulation = prepared.simulation
    reads_losses = isinstance(simulation.rule, GossipAGA) or isinstance(
        simulation.selection, (Oort, PowerOfChoice)
    )
    if reads_losses or any(find_privacy_leaks(simulation, column)):
        yield "was reported although data were used without noise"
    selection = simulation.selection if column == EPSILON else None  # DP-SGD refused to give it losses
    if contains_user_code((simulation.rule, simulation.uplink, selection)):
        yield "was reported without a check of what the user's components read"
    if column == EPSILON:
        yield from _client_level_privacy_bugs(prepared)


def _client_level_privacy_bugs(prepared: PreparedExperiment) -> Iterator[str]:
    simulation = prepared.simulation
    before, mechanism = find_privacy_mechanism(simulation)
    assert mechanism is not None
    loses = simulation.waiting or (simulation.devices and simulation.devices.loses)
    samples = loses or prepared.cohort < prepared.shards.number
    by_speed = simulation.local.work == "equal time"
    if prepared.statistics and simulation.evaluation.statistics == "reestimated":
        yield "did not cover the re-estimated statistics in the model"
    if any(isinstance(part, AdaptiveClip) for part in before):
        yield "did not cover the AdaptiveClip before the mechanism"
    if mechanism.at == "client" and loses:
        yield "left out the messages of late clients"
    equal = getattr(simulation.rule, "weighting", "uniform") == "uniform"
    if mechanism.at == "server" and samples and equal and by_speed:
        yield "took cohorts as secret, although the clients' steps depend on them"
    remembers = any(getattr(part, "remembers", False) for part in before)
    poisson = secret_poisson_mean_size(simulation, prepared.shards.number) and not remembers
    hidden = mechanism.at == "server" and equal and not by_speed and (poisson or not samples)
    if mechanism.neighbours == "add_or_remove" and not hidden:
        yield "for add_or_remove ignored that a client changes the cohort or the weights"
