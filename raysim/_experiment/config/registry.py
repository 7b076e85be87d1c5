"""Find the class for a ``name`` in a file: a built-in component, a paper's method, or the user's own code."""

from __future__ import annotations

import dataclasses
import inspect
import re
from collections.abc import Collection
from typing import Any

from torch import nn

import raysim.aggregators
import raysim.attacks
import raysim.compressors
import raysim.data
import raysim.data.augmentations
import raysim.data.partitions
import raysim.data.tokenizers
import raysim.devices
import raysim.loggers
import raysim.losses
import raysim.metrics
import raysim.models
import raysim.objectives
import raysim.optimizers
import raysim.privacy
import raysim.probes
import raysim.rules
import raysim.selection
import raysim.topologies
from raysim._core.callable_components import component_class_for
from raysim._core.common import name_hints
from raysim._core.interfaces import Aggregator, Data, Loss, Model, Objective, Optimizer, Partition, Topology
from raysim._core.losses import OwnLoss
from raysim._core.plugin import ConfigError, Plugin, Schedule, shown
from raysim._core.user_code.import_paths import import_by_path, is_import_path
from raysim._core.user_training_components import OwnEvaluation, OwnOptimizer, OwnScheduler, OwnTraining
from raysim._exchange.channel.transform_base_classes import Attack, Compressor, Privacy
from raysim._exchange.clock.base_classes import Availability, Distribution, Waiting
from raysim._exchange.evaluation.metric_interface import Metric
from raysim._exchange.evaluation.probe_interface import Probe
from raysim._exchange.rule import Rule
from raysim.data.augmentations import Augmentation
from raysim.data.partitions.partitioner import OwnPartitioner, is_partitioner
from raysim.data.tokenizers import Tokenizer
from raysim.data.user_data import OwnData
from raysim.loggers.logger import Logger
from raysim.metrics import OwnMetric
from raysim.models.custom import OwnNetwork
from raysim.rules.aliases import ALIASES, Alias
from raysim.selection.selection import OwnSelection, Selection

KINDS = {
    Data: raysim.data,
    Partition: raysim.data.partitions,
    Tokenizer: raysim.data.tokenizers,
    Augmentation: raysim.data.augmentations,
    Model: raysim.models,
    Optimizer: raysim.optimizers,
    Schedule: raysim.optimizers,
    Rule: raysim.rules,
    Topology: raysim.topologies,
    Aggregator: raysim.aggregators,
    Attack: raysim.attacks,
    Privacy: raysim.privacy,
    Compressor: raysim.compressors,
    Distribution: raysim.devices,
    Availability: raysim.devices,
    Waiting: raysim.devices,
    Objective: raysim.objectives,
    Probe: raysim.probes,
    Loss: raysim.losses,
    Metric: raysim.metrics,
    Logger: raysim.loggers,
    Selection: raysim.selection,
}
"""Each kind of part, and the package whose ``__all__`` lists its classes."""

Choice = tuple[type[Plugin], dict[str, Any]]
"""The class that a name stands for, and its fields."""

_OWN_CODE = {
    Model: "a subclass of nn.Module, or a function that returns a network",
    Data: "a function that returns (x_train, y_train, x_test, y_test) or a Dataset",
    Loss: "a function (outputs, targets) -> loss of each example",
    Metric: "a function (outputs, targets) -> number",
    Optimizer: "a class of torch.optim, or a function (model) -> optimiser",
    OwnScheduler: "a class of torch.optim.lr_scheduler, or a function (optimizer) -> scheduler",
    OwnTraining: "a function (model, loader)",
    OwnEvaluation: "a function (model, loader) -> loss or numbers by name",
    Selection: "a function (pool) -> clients",
}
"""The user's own code that may stand for a part, besides a subclass of its kind."""


def part_types() -> list[type[Plugin]]:
    """Return the base classes of parts, in the order of an experiment's fields."""
    return list(KINDS)


def classes(kind: type[Plugin]) -> dict[str, type[Plugin]]:
    """Return all parts of a kind by their names in YAML."""
    listed = {name: getattr(KINDS[kind], name) for name in KINDS[kind].__all__}
    return {n: c for n, c in listed.items() if isinstance(c, type) and issubclass(c, kind) and c is not kind}


def look_up(tree: dict[str, Any], kinds: list[type[Plugin]], where: str, plain: bool) -> Choice:
    """Return the class that a mapping names, and the fields to build it with.

    Args:
        tree: the name and the fields.
        kinds: what may stand here.
        where: dotted path, for messages.
        plain: a plain value may stand here, too.

    Raises:
        ConfigError: the name is missing or unknown, or stands for another kind of part.
    """
    choices = {name: cls for kind in kinds if kind in KINDS for name, cls in classes(kind).items()}
    if not choices and not is_import_path(tree.get("name")):  # a kind of which raysim has no parts
        raise ConfigError(
            f"{where} needs the import path of {_OWN_CODE[kinds[0]]}, as in {{name: module:thing}}, got "
            f"{shown(tree.get('name'))}."
        )
    if "name" not in tree:
        raise ConfigError(f"{where} needs a name: one of {', '.join(choices)}.")
    name, fields = tree["name"], {field: value for field, value in tree.items() if field != "name"}
    if not isinstance(name, str):
        raise ConfigError(
            f"{where}: a name must be a word, got {shown(name)}. Use one of {', '.join(choices)}."
        )
    if name in choices:
        return choices[name], fields
    if is_import_path(name):
        return _import_user_component(name, fields, kinds, where)
    aliases = ALIASES if Rule in kinds else {}
    known = {name_hints.normalise_name(known): known for known in (*aliases, *choices)}.get(
        name_hints.normalise_name(name)
    )
    if known in choices:
        return choices[known], fields
    if known is not None:
        return _resolve_method_alias(aliases[known], fields, where)
    kind = " or ".join(kind.__name__.lower() for kind in kinds)
    also = "A plain value is allowed too. " if plain else ""
    module, dot, thing = name.rpartition(".")
    if dot and is_import_path(f"{module}:{thing}"):
        also += f"Code of your own is named with a colon, {module}:{thing}. "
    if call := re.fullmatch(r"(?:[\w.]+\.)?(\w+)\((.*)\)", name):
        written = ", ".join(filter(None, [f"name: {call[1]}", call[2].replace("=", ": ")]))
        raise ConfigError(f"{where}: {shown(name)} is Python. In YAML, write {{{written}}}.")
    raise ConfigError(
        f"{where}: there is no {kind} {shown(name)}. {also}{unknown_name_hint(name, choices, aliases)}"
    )


def unknown_name_hint(word: Any, known: Collection[str], unlisted: Collection[str] = ()) -> str:
    """Say what to write for an unknown word, and list all known names but the unlisted ones."""
    return f"{name_hints.suggest_replacement(word, (*unlisted, *known))}Known: {', '.join(known)}."


def _resolve_method_alias(alias: Alias, fields: dict[str, Any], where: str) -> Choice:
    """Return the rule behind a paper's method. Fields of its server optimiser may also stand in ``server``."""
    server, own = fields.get("server"), alias.server and alias.server.__name__
    if own and isinstance(server, dict) and server.get("name", own) == own:
        server = {name: value for name, value in server.items() if name != "name"}
        twice = next((name for name in server if name in fields), None)
        if twice is not None:
            raise ConfigError(
                f"{where}: {twice} is given for {alias.name} and again in its server. Keep one."
            )
        fields = {name: value for name, value in fields.items() if name != "server"} | server
    try:
        given, server = alias.split_fields(fields)
    except ConfigError as error:
        raise ConfigError(f"{where}: {error}") from None
    return alias.rule, given | ({"server": {"name": alias.server.__name__} | server} if alias.server else {})


def _import_user_component(
    path: str, fields: dict[str, Any], kinds: list[type[Plugin]], where: str
) -> Choice:
    """Import a part of the user's own, or a function or network that stands for one."""
    thing = import_by_path(path, where)
    if isinstance(thing, type) and issubclass(thing, Plugin):
        if not issubclass(thing, tuple(kinds)):
            raise _wrong_type_error(path, thing, kinds, where)
        if not dataclasses.is_dataclass(thing) and (fields or _has_required_parameters(thing)):
            raise ConfigError(
                f"{where}: {path} is not a dataclass, so a file cannot set its fields. Write @dataclass(frozen=True) "
                "above the class, and fields in place of __init__."
            )
        return thing, fields
    is_function = inspect.isroutine(thing)
    is_class = isinstance(thing, type)
    steps = is_function or (is_class and hasattr(thing, "step"))
    callers = [
        (Model, OwnNetwork, is_function or (is_class and issubclass(thing, nn.Module))),
        (Data, OwnData, is_function),
        (Partition, OwnPartitioner, is_partitioner(thing)),
        (Optimizer, OwnOptimizer, steps),
        (OwnScheduler, OwnScheduler, steps),
        (OwnTraining, OwnTraining, is_function),
        (OwnEvaluation, OwnEvaluation, is_function),
        (Selection, OwnSelection, is_function),
    ]
    for kind, caller, fits in callers:
        if kind in kinds and fits:
            try:
                return component_class_for(thing, caller, fields), fields
            except ConfigError as error:
                raise ConfigError(f"{where}: {error}") from None
    if Loss in kinds and is_function:
        return OwnLoss, {"function": path} | fields
    if Metric in kinds and is_function:
        column = fields.pop("column", thing.__name__)
        return OwnMetric, {"function": path, "name": column} | fields
    raise _wrong_type_error(path, thing, kinds, where)


def _has_required_parameters(cls: type[Plugin]) -> bool:
    parameters = inspect.signature(cls).parameters.values()
    return any(p.default is p.empty and p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD) for p in parameters)


def _wrong_type_error(path: str, thing: Any, kinds: list[type[Plugin]], where: str) -> ConfigError:
    is_class = isinstance(thing, type)
    what = f"a subclass of {thing.__bases__[0].__name__}" if is_class else f"of type {type(thing).__name__}"
    names = " or ".join(f"raysim.parts.{kind.__name__}" for kind in kinds)
    needed = [f"a subclass of {names}"] * (kinds[0] in KINDS) + [
        _OWN_CODE[k] for k in kinds if k in _OWN_CODE
    ]
    return ConfigError(f"{where}: {path} is {what}. It must be {', or '.join(needed)}.")
