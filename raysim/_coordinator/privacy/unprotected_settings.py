"""Settings under which clients' data reach what is released without noise, as far as is known before the run."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np

from raysim._clients.hardware.global_generators import has_own_code
from raysim._clients.optimizer_formulas import passes_vary
from raysim._core.traits import trait
from raysim._exchange.channel.privacy_read_tracking import EPSILON, EXAMPLE_EPSILON
from raysim._exchange.channel.sign_abstention import with_abstention
from raysim._exchange.channel.transforms import Compressor, Transform
from raysim._experiment.simulation import unsplit
from raysim._report.headline_metric import intended_column, tests_only_clients
from raysim.data.partitions.partitioner import OwnPartitioner, Partitioner
from raysim.privacy import AdaptiveClip, GaussianMechanism

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation


def mechanism_of(simulation: Simulation) -> tuple[tuple[Transform, ...], GaussianMechanism | None]:
    """Return the transforms before the mechanism whose ε is reported, which is the last, and that mechanism."""
    for place, transform in reversed(list(enumerate(simulation.uplink))):
        if isinstance(transform, GaussianMechanism):
            return simulation.uplink[:place], transform
    return (), None


def epsilon_columns(simulation: Simulation) -> list[str]:
    """Return the columns of ε that an experiment asks for."""
    columns = [EPSILON] if mechanism_of(simulation)[1] else []
    privacy = simulation.local.privacy
    if privacy is not None and privacy.noise_multiplier != 0:
        columns.append(EXAMPLE_EPSILON)
    return columns


def privacy_leaks(simulation: Simulation, column: str) -> Iterator[str]:
    """Yield each reason why the ε in a column would not hold, with advice on how to fix it."""
    yield from _in_stops(simulation, column)
    if _repeats_examples(simulation):
        yield "the partition deals out an example more than once. Give each to one client"
    if column != EPSILON:
        return
    yield from _in_uplink(simulation)
    if _passes_decide(simulation):
        yield (
            "the data decide how long a client trains, and so who is chosen or when the run ends. Stop by rounds and "
            "use a selection of raysim, or train without a line search or a training function"
        )
    if _counts_labels(simulation.loss):
        yield (
            "with balanced ClassWeights, one client's labels change the rows of all. Give the weights as numbers"
        )


def _in_stops(simulation: Simulation, column: str) -> Iterator[str]:
    evaluation = simulation.evaluation
    public: set[str | None] = {None}
    if column == EXAMPLE_EPSILON or not tests_only_clients(simulation):
        public |= evaluation.measured
    public |= {each.column(name) for each in evaluation.test_sets for name in evaluation.measured}
    if column == EXAMPLE_EPSILON:  # which is about the examples that are trained on
        public |= {f"val_{name}" for name in evaluation.measured}
    for stop in simulation.stop:
        metric = stop.on(evaluation, intended_column("loss", [simulation])).column
        if metric not in public:
            yield f"Simulation.stop watches {metric}, which has no noise. Watch a metric of the test set"


def _in_uplink(simulation: Simulation) -> Iterator[str]:
    before, mechanism = mechanism_of(simulation)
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
        if not isinstance(transform, Compressor) or not with_abstention(transform).lengths_vary:
            continue
        if _costs_decide(simulation):
            yield (
                f"the length of a message of {name} depends on the data, and decides who counts or when the run ends. "
                "Use a compressor whose messages have one length"
            )


def _costs_decide(simulation: Simulation) -> bool:
    """Return whether bits or simulated times can change the cohorts or the last round."""
    if any(stop.bits_up or stop.sim_seconds for stop in simulation.stop):
        return True
    devices = simulation.devices
    if devices is None:
        return False
    return bool(simulation.waiting or devices.availability or has_own_code(simulation.selection))


def _passes_decide(simulation: Simulation) -> bool:
    """Return whether passes that are counted as clients train can change the cohorts or the last round."""
    local = simulation.local
    devices = simulation.devices
    if devices is None or devices.loses or simulation.waiting:  # times are then fixed before training
        return False
    reads_time = any(stop.sim_seconds for stop in simulation.stop) or has_own_code(simulation.selection)
    return reads_time and bool(local.train or passes_vary(local.optimizer))


def _counts_labels(loss: object) -> bool:
    if trait(loss, "reads_all_labels"):
        return True
    inner = getattr(loss, "loss", None)
    return inner is not None and _counts_labels(inner)


def _repeats_examples(simulation: Simulation) -> bool:
    """Return whether a user's partition uses an example twice. All others, and partitioners, refuse that."""
    if not has_own_code(simulation.partition) or isinstance(
        simulation.partition, (Partitioner, OwnPartitioner)
    ):
        return False
    shares = simulation.split(unsplit(simulation))
    positions = np.concatenate(list(shares))
    return len(np.unique(positions)) < len(positions)
