"""Checks that an experiment's devices suit its rule, local training and clients."""

from __future__ import annotations

from raysim._core.files.path_fields import paths_in_experiment
from raysim._core.interfaces import RuleTraits
from raysim._core.local_training_settings import Local, fit_rule
from raysim._core.plugin import ConfigError
from raysim._core.traits import get_component_trait
from raysim._exchange.clock.base_classes import Waiting
from raysim._exchange.clock.devices import Devices


def check_topology_and_equal_time(rule: RuleTraits, local: Local) -> None:
    """Refuse local steps by speed and one-way links for rules that cannot use them."""
    name = type(rule).__name__
    topology = getattr(rule, "topology", None)
    if topology is not None and topology.one_way and not rule.pushes:
        raise ConfigError(
            f"{name} averages over links that go both ways, or are balanced, but those of {type(topology).__name__} "
            "go one way. Use the rule StochasticGradientPush, or another topology."
        )
    if local.work == "equal steps":
        return
    if not local.steps:
        got = f"epochs={local.epochs}" if local.steps is None else "steps=0"
        raise ConfigError(
            f"Local.work 'equal time' needs a mean number of steps, which it distributes by the clients' speeds, got "
            f"{got}. Write steps=1 or more."
        )
    if not rule.waits:
        raise ConfigError(
            f"{name} does not wait for slow clients, so Local.work 'equal time' has no effect. Leave it out."
        )
    if rule.local_needs.get("steps") == 1:
        raise ConfigError(
            f"{name} takes one gradient from every client in a round, but with Local.work 'equal time' fast clients "
            "take more. Leave it out."
        )


def check_devices_and_waiting(
    devices: Devices | None,
    waiting: Waiting | None,
    rule: RuleTraits,
    local: Local,
    clients: int,
    cohort: int,
) -> None:
    """Refuse devices and waiting that cannot work with the experiment.

    Args:
        devices: the experiment's devices.
        waiting: which clients the server waits for.
        rule: the aggregation rule.
        local: local training.
        clients: number of clients.
        cohort: clients per round.

    Raises:
        ConfigError: two parts are incompatible.
    """
    check_topology_and_equal_time(rule, local)
    name = type(rule).__name__
    if devices is None:
        needs = [f"Simulation.waiting {type(waiting).__name__}"] if waiting else []
        needs += ["Local.work 'equal time'"] if local.work == "equal time" else []
        if needs:
            raise ConfigError(
                f"{needs[0]} depends on the clients' speeds. Set Simulation.devices, for example "
                "Devices(step_seconds=0.01, speed=LogNormal(sigma=0.5))."
            )
        return
    if not paths_in_experiment(
        devices
    ):  # files are only read when a run begins, so that results open without them
        devices.fit(clients)
    if devices.queues and not rule.waits and hasattr(rule, "topology"):
        raise ConfigError(f"{name} has no server. Leave out Devices.server_up and Devices.server_down.")
    _check_all_updates_count(devices, waiting, rule, clients, cohort)
    if waiting:
        _check_waiting_policy(waiting, rule, local, clients, cohort)
    if devices.ring_changes:
        _check_elastic_ring_support(rule, local, clients)
    elif rule.everyone and (devices.loses or waiting):
        what = (
            "Simulation.waiting"
            if waiting
            else "Devices.dropout"
            if devices.dropout
            else "Devices.availability"
        )
        on_ring = not waiting and _supports_joining_workers(rule)
        cure = "set Devices.collectives=True" if on_ring else "use a rule that samples clients"
        raise ConfigError(
            f"The rule {name} needs every client in every round, but with {what} some may be missing. Leave it out, or "
            f"{cure}."
        )


def _supports_joining_workers(rule: RuleTraits) -> bool:
    return bool(get_component_trait(rule, "fetched_rows", inherited=not rule.everyone))


def _check_elastic_ring_support(rule: RuleTraits, local: Local, clients: int) -> None:
    """Refuse rules that cannot go on with other clients."""
    name = type(rule).__name__
    if not _supports_joining_workers(rule):
        raise ConfigError(
            f"With Devices.collectives, {name} needs all clients in every exchange, but some devices fail or leave. "
            "Leave out one of the two, or use a rule that lets clients join, such as Averaging or DiLoCo."
        )
    try:
        fit_rule(rule, clients, max(1, clients - 1), local)
    except ConfigError as error:
        raise ConfigError(
            f"Some devices fail or leave, but {name} cannot go on with fewer: {error}"
        ) from None


def _check_all_updates_count(
    devices: Devices, waiting: Waiting | None, rule: RuleTraits, clients: int, cohort: int
) -> None:
    """Refuse collectives and further bandwidths if time decides whose updates count."""
    causes = {
        f"{type(rule).__name__} is asynchronous": not rule.waits,
        "Simulation.waiting leaves some out": waiting is not None,
        "some devices fail or leave": devices.loses and not devices.collectives,
    }
    cause = next((text for text, holds in causes.items() if holds), "")
    if devices.bandwidths and devices.availability and not cause:
        cause = "Devices.availability follows the time"
    if devices.bandwidths and cause:
        raise ConfigError(
            f"Devices.bandwidths times one run several times, so the same clients must count at any speed, but "
            f"{cause}. Leave bandwidths out, and run the experiment for each."
        )
    if cohort < clients and not cause:
        cause = f"Simulation.cohort is {cohort} of {clients}"
    if devices.collectives and cause:
        raise ConfigError(
            f"Devices.collectives needs all clients in every exchange, but {cause}. Leave out one of the two."
        )


def _check_waiting_policy(
    waiting: Waiting, rule: RuleTraits, local: Local, clients: int, cohort: int
) -> None:
    """Refuse to wait for fewer clients, or for fewer exchanges, than the rule needs."""
    name, rule_name = type(waiting).__name__, type(rule).__name__
    if not rule.exchanges:
        raise ConfigError(
            f"Clients of {rule_name} send nothing that a server could wait for, but Simulation.waiting is {name}. "
            "Leave it out."
        )
    waiting.fit(cohort)
    if waiting.ends and rule.exchanges > 1:
        raise ConfigError(
            f"Simulation.waiting {name} ends a round after a given time, and the first message decides who is late, "
            f"but clients of {rule_name} send twice a round. Use FirstOf(count=...), or leave it out."
        )
    if waiting.most(cohort) < cohort:
        try:
            fit_rule(rule, clients, waiting.most(cohort), local)
        except ConfigError as error:
            raise ConfigError(
                f"With Simulation.waiting {name} only {waiting.most(cohort)} clients of a round are counted: {error}"
            ) from None
