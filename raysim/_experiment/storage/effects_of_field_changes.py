"""Classifies the fields of an experiment by what changing them affects.

Code that reuses something of another experiment names the effects that do not matter to it, and lists no fields.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import re
from typing import TYPE_CHECKING, Any

from raysim._experiment import config

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation


class Effect(enum.Flag):
    """What changes with a field of ``Simulation``."""

    DATA = enum.auto()
    """The examples that each client trains on, or that models are measured on."""
    NETWORK = enum.auto()
    """The network and its layers."""
    ROUND = enum.auto()
    """What happens in a round."""
    DRAWS = enum.auto()
    """The random numbers, and so the clients' examples and the initial weights too."""
    MEASURING = enum.auto()
    """The rounds that have metrics."""
    END = enum.auto()
    """The last round."""
    ROUNDING = enum.auto()
    """How local training is computed."""
    SPEED = enum.auto()
    """Where the run computes."""
    OUTPUT = enum.auto()
    """What is written beside the metrics."""
    CODE = enum.auto()
    """No field, but the record of the user's code in one. ``_coordinator/replay`` finds out what that changes."""


NO_NUMBER = Effect.SPEED | Effect.OUTPUT
"""Effects that leave a run's results as they are."""

_FIELDS = {
    Effect.DATA: "data partition loss evaluation public",
    Effect.NETWORK: "model keep",
    Effect.ROUND: "local rule uplink downlink cohort selection devices waiting probes",
    Effect.DRAWS: "seed",
    Effect.MEASURING: "evaluate_every",
    Effect.END: "rounds stop",
    Effect.ROUNDING: "execution",
    Effect.SPEED: "placement",
    Effect.OUTPUT: "name loggers record checkpoint_every checkpoint_seconds keep_checkpoints",
}
EFFECTS = {name: effect for effect, names in _FIELDS.items() for name in names.split()}
"""The effect of every field."""


def top_level_field(path: str) -> str:
    """Return the field of ``Simulation`` in which a path begins: "uplink" for "uplink[0].fraction"."""
    return re.split(r"[.\[]", path, maxsplit=1)[0]


@functools.lru_cache(4096)
def has_effect(path: str, effects: Effect) -> bool:
    """Return whether a field has one of these effects. An unknown field has none, so it is never ignored."""
    return bool(EFFECTS.get(top_level_field(path), Effect(0)) & effects)


def fields_without_effects(simulation: Simulation, ignore: Effect) -> dict[str, Any]:
    """Return an experiment's fields by name, but for those with these effects."""
    names = [field.name for field in dataclasses.fields(simulation)]
    return {name: getattr(simulation, name) for name in names if not has_effect(name, ignore)}


def reset_fields_with_effects(simulation: Simulation, effects: Effect) -> Simulation:
    """Return an experiment in which the fields with these effects have their defaults."""
    defaults = {
        name: value for name, value in config.defaults(simulation).items() if has_effect(name, effects)
    }
    return dataclasses.replace(simulation, **defaults)
