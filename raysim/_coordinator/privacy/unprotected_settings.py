"""Settings under which clients' data reach what is released without noise, as far as is known before the run."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np

from raysim._clients.hardware.global_random_generators import contains_user_code
from raysim._clients.optimizer_formulas import has_variable_pass_count
from raysim._core.traits import get_component_trait
from raysim._exchange.channel.privacy_read_tracking import EPSILON, EXAMPLE_EPSILON
from raysim._exchange.channel.sign_abstention import with_default_abstention
from raysim._exchange.channel.transform_base_classes import Compressor, Transform
from raysim._experiment.simulation import load_unpartitioned_data
from raysim._report.headline_metric import has_only_client_test_data, personalised_column_if_needed
from raysim.data.partitions.partitioner import OwnPartitioner, Partitioner
from raysim.privacy import AdaptiveClip, GaussianMechanism

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation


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


def find_privacy_leaks(simulation: Simulation, column: str) -> Iterator[str]:
    """Yield each reason why the ε in a column would not hold, with advice on how to fix it."""
    yield from _leaks_in_stop_rules(simulation, column)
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


def _leaks_in_stop_rules(simulation: Simulation, column: str) -> Iterator[str]:
    evaluation = simulation.evaluation
    public: set[str | None] = {None}
    if column == EXAMPLE_EPSILON or not has_only_client_test_data(simulation):
        public |= evaluation.measured
    public |= {each.column(name) for each in evaluation.test_sets for name in evaluation.measured}
    if column == EXAMPLE_EPSILON:  # which is about the examples that are trained on
        public |= {f"val_{name}" for name in evaluation.measured}
    for stop in simulation.stop:
        metric = stop.on(evaluation, personalised_column_if_needed("loss", [simulation])).column
        if metric not in public:
            yield f"Simulation.stop watches {metric}, which has no noise. Watch a metric of the test set"


def _leaks_in_uplink(simulation: Simulation) -> Iterator[str]:
    before, mechanism = find_privacy_mechanism(simulation)
    assert mechanism is not None
    for transform in simulation.uplink:
        if transform.watches:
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
