"""Settings under which clients' data reach what is released without noise, as far as is known before the run."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np

from raysim._clients.hardware.global_random_generators import contains_user_code
from raysim._clients.optimizer_formulas import has_variable_pass_count
from raysim._core.traits import get_component_trait
from raysim._exchange.channel.privacy_read_tracking import EPSILON, EXAMPLE_EPSILON
from raysim._exchange.channel.sender_state import MODEL
from raysim._exchange.channel.sign_abstention import with_default_abstention
from raysim._exchange.channel.transform_base_classes import Compressor, Transform
from raysim._experiment.simulation import load_unpartitioned_data
from raysim._experiment.stop_rules import Stop, stops_of
from raysim._report.headline_metric import has_only_client_test_data
from raysim.data.partitions.partitioner import OwnPartitioner, Partitioner
from raysim.data.private_test_sets import has_private_test_set
from raysim.privacy import AdaptiveClip, GaussianMechanism
from raysim.privacy.mechanism import PRESENCE_SHOWS
from raysim.rules import GossipAGA
from raysim.selection import Oort, Poisson, PowerOfChoice, Uniform

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

LOSSES_READ = (
    "Simulation.selection reads the clients' losses, which reach the server without noise and decide who trains. Use a "
    "selection that reads none, such as Poisson or Uniform"
)


def find_privacy_mechanism(simulation: Simulation) -> tuple[tuple[Transform, ...], GaussianMechanism | None]:
    """Return the transforms before the mechanism whose ε is reported, which is the last, and that mechanism."""
    for place, transform in reversed(list(enumerate(simulation.uplink))):
        if isinstance(transform, GaussianMechanism):
            return simulation.uplink[:place], transform
    return (), None


def epsilon_columns(simulation: Simulation) -> list[str]:
    """Return the columns of ε that an experiment asks for."""
    columns = [EPSILON] if find_privacy_mechanism(simulation)[1] else []
    privacy = simulation.local.privacy
    if privacy is not None and privacy.noise_multiplier != 0:
        columns.append(EXAMPLE_EPSILON)
    return columns


def budgeted_columns(simulation: Simulation) -> list[str]:
    """Return the columns of ε that a mechanism or a stop rule limits."""
    limited = {stop.budget[0] for stop in stops_of(simulation) if stop.budget}
    return [column for column in epsilon_columns(simulation) if column in limited]


def find_privacy_leaks(simulation: Simulation, column: str, is_test_private: bool = False) -> Iterator[str]:
    """Yield each reason why the ε in a column would not hold, with advice on how to fix it."""
    yield from _leaks_in_stop_rules(simulation, is_test_private)
    if _has_duplicated_examples(simulation):
        yield "the partition deals out an example more than once. Give each to one client"
    if column != EPSILON:
        return
    yield from _leaks_in_uplink(simulation)
    if _can_passes_affect_schedule(simulation):
        yield (
            "the data decide how long a client trains, and so who is chosen or when the run ends. Stop by rounds and "
            "use a selection of raysim, or train without a line search or a training function"
        )
    if _needs_all_labels(simulation.loss):
        yield (
            "with balanced ClassWeights, one client's labels change the rows of all. Give the weights as numbers"
        )


def foresee_leaks_in_rounds(simulation: Simulation, column: str, sizes_N: np.ndarray) -> Iterator[str]:
    """Yield what the rounds would find of raysim's own parts, some of them only after much training."""
    if isinstance(simulation.rule, GossipAGA):
        yield "GossipAGA adapts its period to the clients' train_loss, which has no noise. Use Gossip with a period"
    if column != EPSILON:
        return
    if isinstance(simulation.selection, (Oort, PowerOfChoice)):
        yield LOSSES_READ
    before, mechanism = find_privacy_mechanism(simulation)
    assert mechanism is not None
    if any(isinstance(transform, AdaptiveClip) for transform in before):
        yield "what an AdaptiveClip before the mechanism learns is not counted. Give the mechanism clip=AdaptiveClip"
    if mechanism.neighbours == "add_or_remove" and (
        reason := _why_presence_shows(simulation, mechanism, sizes_N)
    ):
        yield PRESENCE_SHOWS.format(reason, mechanism.accountant, mechanism.delta)


def _why_presence_shows(simulation: Simulation, mechanism: GaussianMechanism, sizes_N: np.ndarray) -> str:
    if mechanism.at == "client":
        return "with at='client' the server sees who sends"
    if getattr(simulation.rule, "weighting", None) == "examples" and sizes_N.min() < sizes_N.max():
        return "weights depend on who takes part, as with any weighting but 'uniform'"
    devices = simulation.devices
    loses = devices is not None and devices.loses
    if simulation.cohort_size(len(sizes_N)) == len(sizes_N):
        is_known = loses
    else:
        selection = type(simulation.selection)
        is_random = selection is Uniform or (selection is Poisson and not loses)
        is_known = not is_random or simulation.local.remembers or simulation.keep or simulation.rule.kept_rows
    is_skewed = simulation.waiting or (devices is not None and devices.availability)
    return "the cohorts are not secret" if is_known or is_skewed else ""


def public_columns(simulation: Simulation, is_test_private: bool = False) -> set[str]:
    """Return the metrics that read no example of a client: neither one that it trains on, nor one that is held out.

    Args:
        simulation: the experiment.
        is_test_private: ``Dataset.is_test_private``, if the data are loaded.
    """
    evaluation = simulation.evaluation
    is_private = (
        is_test_private or has_only_client_test_data(simulation) or has_private_test_set(simulation.data)
    )
    public = set() if is_private else set(evaluation.measured)
    for each in evaluation.test_sets:
        is_own = (each.data is None and each.path is None and each.x is None) or each.data == simulation.data
        if not (is_own and is_private):
            public |= {each.column(name) for name in evaluation.measured}
    return public


def watched_column(simulation: Simulation, stop: Stop) -> str | None:
    """Return the metric that a stop rule watches in an experiment; None for a budget."""
    return stop.on(simulation).column


def _leaks_in_stop_rules(simulation: Simulation, is_test_private: bool) -> Iterator[str]:
    for stop in simulation.stop:
        metric = watched_column(simulation, stop)
        if metric and metric not in public_columns(simulation, is_test_private):
            yield (
                f"Simulation.stop watches {metric}, which reads the clients' data without noise, as their held-out "
                "examples and a test set drawn from them do too. Leave that rule out, or add public examples to "
                "evaluation.test_sets and watch their NAME_loss or NAME_accuracy"
            )


def _leaks_in_uplink(simulation: Simulation) -> Iterator[str]:
    before, mechanism = find_privacy_mechanism(simulation)
    assert mechanism is not None
    for transform in simulation.uplink:
        if set(transform.watches) - {MODEL}:
            yield (
                f"under {type(transform).__name__}, Byzantine clients pass on what honest ones are about to send. Use "
                "an attack that observes no other client"
            )
    if type(mechanism.clip).settle not in (Transform.settle, AdaptiveClip.settle):
        yield f"what {type(mechanism.clip).__name__} learns in settle is not counted. Use Clip or AdaptiveClip"
    for transform in before:
        name = type(transform).__name__
        reads_sum = type(transform).received not in (Transform.received, GaussianMechanism.received)
        if reads_sum and mechanism.at == "server":
            yield f"{name} receives the sum before its noise is added. Change the sum in the rule"
        if not isinstance(transform, Compressor) or not with_default_abstention(transform).lengths_vary:
            continue
        if _can_costs_affect_schedule(simulation):
            yield (
                f"the length of a message of {name} depends on the data, and decides who counts or when the run ends. "
                "Use a compressor whose messages have one length"
            )


def _can_costs_affect_schedule(simulation: Simulation) -> bool:
    """Return whether bits or simulated times can change the cohorts or the last round."""
    if any(stop.bits_up or stop.sim_seconds for stop in simulation.stop):
        return True
    devices = simulation.devices
    if devices is None:
        return False
    return bool(simulation.waiting or devices.availability or contains_user_code(simulation.selection))


def _can_passes_affect_schedule(simulation: Simulation) -> bool:
    """Return whether passes that are counted as clients train can change the cohorts or the last round."""
    local = simulation.local
    devices = simulation.devices
    if devices is None or devices.loses or simulation.waiting:  # times are then fixed before training
        return False
    reads_time = any(stop.sim_seconds for stop in simulation.stop) or contains_user_code(simulation.selection)
    return reads_time and bool(local.train or has_variable_pass_count(local.optimizer))


def _needs_all_labels(loss: object) -> bool:
    if get_component_trait(loss, "reads_all_labels"):
        return True
    inner = getattr(loss, "loss", None)
    return inner is not None and _needs_all_labels(inner)


def _has_duplicated_examples(simulation: Simulation) -> bool:
    """Return whether a user's partition uses an example twice. All others, and partitioners, refuse that."""
    if not contains_user_code(simulation.partition) or isinstance(
        simulation.partition, (Partitioner, OwnPartitioner)
    ):
        return False
    shares = simulation.split(load_unpartitioned_data(simulation))
    positions = np.concatenate(list(shares))
    return len(np.unique(positions)) < len(positions)
