"""The axis of a search of regimes, such as the batch size: the experiment at each value, and its name in reports."""

from __future__ import annotations

import dataclasses

from raysim._core.interfaces import Partition
from raysim._core.plugin import ConfigError, shown
from raysim._experiment.config.list_fields import field_type_and_value
from raysim._experiment.simulation import Simulation
from raysim._jobs.study.fit_schedules_to_length import rescale_to_rounds
from raysim._report.field_labels import field_label
from raysim.data.partitions.shifted import Shifted

PATHS = {"batch_size": "local.batch_size", "clients": "partition.clients", "local_steps": "local.steps"}
"""The axes that have short names."""
LIKE_A_BATCH = ("batch_size", "clients", "cohort")
"""Axes along which more examples enter each step, so that theory expects saturation."""
_WORDS = {"batch_size": "batch size", "clients": "clients", "local_steps": "local steps", "cohort": "cohort"}


def axis_short_name(along: str) -> str:
    """Return the short name of an axis if it has one, else its path."""
    return next((name for name, path in PATHS.items() if path == along), along)


def axis_display_name(axis: str) -> str:
    """Return an axis in words, such as "batch size"."""
    return _WORDS.get(axis) or field_label(axis)


def format_axis_value(axis: str, value: float) -> str:
    """Return a value with its axis: "batch 4", "1 client"."""
    number = f"{value:,}" if isinstance(value, int) else f"{value:g}"
    if axis in ("clients", "local_steps", "rounds"):
        return f"{number} {axis.replace('_', ' ')[: None if value > 1 else -1]}"
    if axis in ("batch_size", "cohort"):
        return f"{axis.removesuffix('_size')} {number}"
    return f"{axis_display_name(axis)} = {number}"


def require_numeric_axis(simulation: Simulation, axis: str) -> None:
    """Refuse an axis that is no field of the experiment, or one that holds no number."""
    if axis in PATHS:
        return
    try:
        value = field_type_and_value(simulation, axis)[1]
    except ConfigError as error:
        raise ConfigError(
            f"regimes.along is {shown(axis)}. {error} Short names: {', '.join(PATHS)}."
        ) from None
    if not (value is None or type(value) in (int, float)) or axis == "seed":
        raise ConfigError(
            f"regimes.along is {axis}, which is {shown(value)}. Name a size, such as model.hidden.0."
        )


def experiment_at_axis_value(simulation: Simulation, axis: str, value: float) -> Simulation:
    """Return the experiment at a value of an axis. Along rounds, its schedules are stretched with the run."""
    if axis == "clients":
        return with_client_count(simulation, int(value))
    if axis == "rounds" and isinstance(value, int):
        return rescale_to_rounds(simulation, value)
    changes = {PATHS.get(axis, axis): value}
    if axis == "local_steps":
        changes["local.epochs"] = None  # type: ignore[assignment]
    return simulation.replaced(changes)


def with_client_count(simulation: Simulation, clients: int) -> Simulation:
    """Return the experiment with another number of clients."""
    return simulation.replaced(partition=_resize_partition(simulation.partition, clients))


def _resize_partition(partition: Partition, clients: int) -> Partition:
    if isinstance(partition, Shifted):
        return dataclasses.replace(partition, partition=_resize_partition(partition.partition, clients))
    return dataclasses.replace(partition, clients=clients)  # type: ignore[type-var]
