"""Check that an experiment's components can run together, and warn of fields that they leave without effect."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from typing import Any

from raysim._clients.hardware import memory_estimate
from raysim._clients.optimizer_formulas import needs_loss
from raysim._clients.rows.personal_layers import fit_layers
from raysim._core.common.auto_values import Auto
from raysim._core.interfaces import RuleTraits
from raysim._core.local_training_settings import Local, fit_rule
from raysim._core.optimizer_interface import Optimizer
from raysim._core.plugin import ConfigError, Plugin, fields_of, shown
from raysim._core.traits import Trait, get_component_trait
from raysim._core.user_training_components import OwnOptimizer
from raysim._core.warning_categories import SwitchedOffWarning, TrainingWarning, UnusedFieldWarning
from raysim._exchange.channel.at_server.shared_factors import has_shared_factors
from raysim._exchange.channel.at_server.uplink import check_order
from raysim._exchange.channel.transform_base_classes import Compressor, check_watches
from raysim._exchange.clock.device_checks import check_devices_and_waiting
from raysim._exchange.experiment_protocol import Experiment
from raysim._exchange.rule import Rule, has_custom_predict
from raysim._experiment.recipe_checks import check_training_recipe

MOST_CLIENTS = 100_000_000


def check_rule_compatibility(simulation: Experiment, clients: int) -> None:
    """Check that the rule can run with this number of clients and with the experiment's other parts.

    Raises:
        ConfigError: the rule cannot run; the message names the fields to change.
    """
    rule = simulation.rule
    size = simulation.cohort_size(clients)
    if rule.everyone and size < clients:
        raise ConfigError(
            f"The rule {type(rule).__name__} needs every client in every round, but Simulation.cohort is "
            f"{simulation.cohort} of {clients} clients. Leave cohort out, or choose a rule that samples clients."
        )
    if clients > MOST_CLIENTS:
        raise ConfigError(f"There are {clients:,} clients; the limit is {MOST_CLIENTS:,}. Use fewer.")
    _check_user_training_code(simulation)
    with memory_estimate.explain_out_of_memory(
        f"The rule {type(rule).__name__}, with {clients:,} clients,", "Use fewer clients."
    ):
        fit_rule(rule, clients, size, simulation.local)
    for name, value in vars(rule).items():
        if isinstance(value, OwnOptimizer):
            raise ConfigError(
                f"{type(rule).__name__}.{name} is a torch optimiser, which only clients can use. Use one of raysim's, "
                "such as SGD or Adam."
            )
        if isinstance(value, Optimizer) and needs_loss(value):
            raise ConfigError(
                f"{type(rule).__name__}.{name} is {type(value).__name__}, which needs the loss on a batch, and a "
                "server has none. Use it as Local.optimizer, and SGD or Adam here."
            )
    for conflict in _collect_component_messages(simulation, "conflicts_in"):
        raise ConfigError(conflict)
    check_training_recipe(simulation, clients, size)
    fit_layers(simulation.keep, rule, simulation.local)
    _check_uplink_and_downlink(simulation, clients)
    if not rule.waits:
        _check_asynchronous_rule(simulation)
    check_devices_and_waiting(simulation.devices, simulation.waiting, rule, simulation.local, clients, size)


def _check_user_training_code(simulation: Experiment) -> None:
    """Refuse rules that would never call the user's training code, and times that cannot be known."""
    local = simulation.local
    rule = simulation.rule
    name = type(simulation.rule).__name__
    code = "the function in Local.train" if local.train else "a torch optimiser"
    if local.is_own and rule.local_needs.get("steps") == 1:
        raise ConfigError(
            f"Under {name} clients compute one gradient a round and do not train, so {code} cannot be used. Use one of "
            "raysim's optimisers, or a rule with local training, such as Averaging."
        )
    needs = f"{name} is asynchronous and" if not rule.waits else ""
    if simulation.waiting or (simulation.devices and simulation.devices.loses):
        needs = "Simulation.waiting" if simulation.waiting else "With devices that fail or leave, a round"
    if local.undeclared and needs:
        raise ConfigError(
            f"{needs} needs each client's time before it trains, but only {code} knows its steps. Declare them with "
            "Local.steps or Local.epochs."
        )


def _check_uplink_and_downlink(simulation: Experiment, clients: int) -> None:
    rule = simulation.rule
    downlink = simulation.downlink
    sent = [t for t in simulation.uplink if not t.on_data]
    if not rule.exchanges and (sent or downlink):
        raise ConfigError(
            f"With {type(rule).__name__} no messages are sent, so Simulation.{'uplink' if sent else 'downlink'} would "
            "have no effect. Leave it out."
        )
    if (rule.own_models or rule.whole_models) and (sent or downlink):
        _reject_misplaced_compressor(simulation)
        raise ConfigError(
            f"With {type(rule).__name__} clients send whole models, but Simulation.{'uplink' if sent else 'downlink'} "
            "is for updates and gradients. Leave it out, or use ChocoSGD for gossip with a compressor."
        )
    if rule.own_downlink and downlink:
        raise ConfigError(
            f"{type(rule).__name__} already compresses the server's messages. Leave Simulation.downlink out."
        )
    if downlink and downlink.remembers:
        raise ConfigError(
            "Simulation.downlink compresses the difference to the clients' copy, which already contains what earlier "
            f"messages left out. {type(downlink).__name__} would add it again. Use the compressor inside it instead."
        )
    if downlink and not all(probe.after for probe in simulation.probes):
        raise ConfigError(
            "Simulation.probes replay a round from the global model, but with Simulation.downlink clients start from "
            "their own copy of it, so the measurements would be wrong. Leave out one of them."
        )
    if simulation.devices and simulation.devices.collectives:
        noise = next((t for t in sent if t.last), None)
        if downlink or noise:
            what = (
                "Simulation.downlink has no messages"
                if downlink
                else f"{type(noise).__name__} has no place for its noise"
            )
            raise ConfigError(
                f"With Devices.collectives there is no server, so {what}. Leave out one of the two."
            )
    if rule.two_level_groups is not None:
        _check_hierarchical_rule(simulation)
    check_order(simulation.uplink)
    for transform in simulation.uplink:
        check_watches(transform)
        transform.fit(rule, clients)


def _reject_misplaced_compressor(simulation: Experiment) -> None:
    """Refuse a compressor in the uplink of a rule that takes none there, but has a field for it."""
    rule = type(simulation.rule)
    has_field = any(field.name == "compressor" for field in fields_of(rule))
    if has_field and any(isinstance(part, Compressor) for part in simulation.uplink):
        raise ConfigError(
            f"Simulation.uplink does not reach the messages of {rule.__name__}, which compresses them itself. Move "
            f"the compressor to {rule.__name__}.compressor."
        )


def _check_hierarchical_rule(simulation: Experiment) -> None:
    name = type(simulation.rule).__name__
    if simulation.devices and simulation.devices.collectives:
        raise ConfigError(
            f"With Devices.collectives there is no server, but under {name} each group has one. Leave out one of "
            "the two."
        )
    if noise := next((t for t in simulation.uplink if t.last), None):
        raise ConfigError(
            f"{type(noise).__name__} adds noise to the mean of the whole cohort, but under {name} each group has a "
            "mean of its own. Let the clients add the noise (at='client', with Clip), or use Averaging."
        )


def _check_asynchronous_rule(simulation: Experiment) -> None:
    parts = {
        "waiting": simulation.waiting,
        "downlink": simulation.downlink,
        "probes": tuple(probe for probe in simulation.probes if not (probe.after and probe.any_clients)),
        "uplink": next((t for t in simulation.uplink if t.covers or has_shared_factors(t)), None),
    }
    for name, part in parts.items():
        if part:
            part = part[0] if isinstance(part, tuple) else part
            raise ConfigError(
                f"{type(simulation.rule).__name__} is asynchronous, but Simulation.{name} {type(part).__name__} needs "
                "rounds that all clients start together. Leave it out."
            )


# ---- warnings ------------------------------------------------------------------------------------------------


def warn_of_unused_fields(simulation: Experiment) -> None:
    """Warn of each field that differs from its default but has no effect, and pass on the parts' other warnings."""
    for part in _walk_components(simulation):
        for name, reason in get_component_trait(part, "unused_fields")(simulation) or ():
            _warn_of_non_default_fields(part, [name], reason, _unused_field_warning_class(part))
    for message in _collect_component_messages(simulation, "warnings_in"):
        warnings.warn(message, TrainingWarning, stacklevel=2)


def require_personal_models(simulation: Experiment) -> None:
    """Refuse a rule that says that clients have models of their own, but not where they are."""
    rule = simulation.rule
    has_own = (
        rule.own_models or type(rule).personal_models is not Rule.personal_models or has_custom_predict(rule)
    )
    if rule.personal and not has_own and not simulation.keep:
        raise ConfigError(
            f"{type(rule).__name__} sets personal = True, but every client would be measured with the global model. "
            'Define personal_models, or set own_models = True if clients keep theirs in the rows "model".'
        )


def warn_of_unused_step_settings(simulation: Experiment, draws: bool) -> None:
    """Warn of settings for local steps, after a round in which the rule only used all of each client's examples.

    Args:
        simulation: the experiment.
        draws: whether its network draws random numbers in training.
    """
    local = simulation.local
    reason = (
        f"{type(simulation.rule).__name__} takes gradients on all of a client's examples, and no local steps"
    )
    several = [name for name in ("steps", "epochs") if (getattr(local, name) or 0) > 1]
    batches = [] if simulation.devices else ["batch_size", "accumulate"]  # a gradient takes their time
    _warn_of_non_default_fields(
        local, [*several, *batches, "shuffle", "drop_last", "objective", "clip_norm", "layers"], reason
    )
    if draws:
        warnings.warn(
            f"The model's dropout and other random layers have no effect: {reason}.",
            UnusedFieldWarning,
            stacklevel=2,
        )


def _collect_component_messages(simulation: Experiment, method: Trait) -> Iterator[str]:
    """Yield the conflicts or the warnings of all parts."""
    for part in _walk_components(simulation):
        if isinstance(part, RuleTraits) and part is not simulation.rule:
            continue  # a rule that holds another may use only some of it, and answers for both
        messages = get_component_trait(part, method)(simulation) or ()
        yield from [messages] if isinstance(messages, str) else messages


def _walk_components(value: Any) -> Iterator[Plugin]:
    """Yield a part, and all parts inside it."""
    if isinstance(value, Plugin):
        yield value
        value = tuple(getattr(value, field.name, None) for field in fields_of(type(value)))
    for inner in value if isinstance(value, tuple) else ():
        if isinstance(inner, Plugin) or (isinstance(inner, tuple) and inner and isinstance(inner[0], Plugin)):
            yield from _walk_components(inner)


def _unused_field_warning_class(part: Plugin) -> type[Warning]:
    """A search may try 0 for a field, and hides the warnings of the fields that this switches off."""
    values = (getattr(part, field.name, None) for field in fields_of(type(part)))
    if any(type(value) in (int, float) and value == 0 for value in values):
        return SwitchedOffWarning
    return UnusedFieldWarning


def _warn_of_non_default_fields(
    part: Plugin, names: list[str], reason: str, category: type[Warning] = UnusedFieldWarning
) -> None:
    """Warn of those of these fields that do not have their default."""
    for field in fields_of(type(part)):
        if field.name not in names:
            continue
        value = getattr(part, field.name)
        default = field.default_factory() if callable(field.default_factory) else field.default
        if value != default and not isinstance(value, Auto):
            is_required = isinstance(part, Local) and field.name in ("steps", "epochs")
            cure = "Write 1." if is_required else "Leave it out."
            warnings.warn(
                f"{type(part).__name__}.{field.name} is {shown(value)}, which has no effect: {reason}. {cure}",
                category,
                stacklevel=3,
            )
