"""Checks that a selection suits the experiment's other components."""

from __future__ import annotations

from raysim._core.interfaces import RuleTraits
from raysim._core.local_training_settings import Local
from raysim._core.plugin import ConfigError
from raysim._core.traits import get_component_trait
from raysim._exchange.clock.devices import Devices
from raysim.selection.selection import Selection
from raysim.selection.uniform import Uniform


def component_needing_all_clients(rule: RuleTraits, local: Local, devices: Devices | None) -> str:
    """Return the part that needs every client in every round; "" if there is none."""
    if rule.everyone:
        return f"the rule {type(rule).__name__}"
    if devices and devices.collectives:
        return "Devices.collectives"
    if local.keep_state and local.optimizer.needs_plain_mean and rule.exchanges:
        return f"{type(local.optimizer).__name__} with Local.keep_state"
    return ""


def is_uniform(selection: Selection) -> bool:
    """Return whether raysim draws the cohort itself, without asking the selection."""
    return type(selection) is Uniform


def is_work_proportional_to_cohort(selection: Selection) -> bool:
    """Return whether the clients' work is known to be in proportion to ``Simulation.cohort``."""
    return get_component_trait(selection, "work_follows_cohort", inherited=False)


def check_selection_applies(
    selection: Selection, rule: RuleTraits, local: Local, devices: Devices | None
) -> None:
    """Refuse a selection other than ``Uniform`` where no cohort is chosen.

    Raises:
        ConfigError: all clients must take part, or the rule is asynchronous.
    """
    if type(selection) is Uniform:
        return
    name = type(selection).__name__
    if not rule.waits:
        raise ConfigError(
            f"Simulation.selection {name} chooses a cohort for each round, but {type(rule).__name__} is asynchronous: "
            "it replaces each client that finishes by a uniform draw. Leave selection out, or use a rule that waits."
        )
    if part := component_needing_all_clients(rule, local, devices):
        raise ConfigError(
            f"Simulation.selection {name} chooses among the clients, but {part} needs every client in every round. "
            "Leave out one of the two."
        )


def cautions(selection: Selection, clients: int, cohort: int) -> list[str]:
    """Return a warning if a selection has no effect."""
    name = type(selection).__name__
    if cohort == clients and get_component_trait(selection, "needs_smaller_cohort", inherited=False):
        return [
            f"Simulation.selection {name} has nothing to choose, since the cohort is all {clients} clients. Set a "
            "smaller Simulation.cohort."
        ]
    return []
