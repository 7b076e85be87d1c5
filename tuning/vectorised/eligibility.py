"""Decides which experiments can be vectorised together. A field that is not listed here must have its default."""

from __future__ import annotations

import itertools
from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import TypeVar

import torch

from raysim._clients.backends import BACKENDS
from raysim._coordinator.preparation.translate_torch_optimizer import may_translate
from raysim._core.client_kinds import ModelWithKinds
from raysim._core.common.equality import values_equal
from raysim._core.common.ownership import is_built_in
from raysim._core.optimizer_calls import (
    init_optimizer_state,
)
from raysim._core.plugin import Plugin, Schedule, fields_of, shown
from raysim._core.traits import get_component_trait
from raysim._exchange.channel.transform_base_classes import ALL_ROUNDS, Transform
from raysim._exchange.rule import Rule
from raysim._experiment import config, secret_noise
from raysim._experiment.simulation import Simulation
from raysim._experiment.stop_rules import Ending
from raysim._experiment.storage.effects_of_field_changes import (
    NO_NUMBER,
    Effect,
    fields_without_effects,
    has_effect,
)
from raysim._report.headline_metric import has_client_test_data, has_personal_models
from raysim.selection import Uniform

from .vectorise_user_rules import needs_runtime_guard

T = TypeVar("T")

_SUPPORTED = {
    "": "data partition public model loss local rule uplink downlink cohort selection rounds stop seed "
    "evaluate_every evaluation execution keep devices waiting",
    "local.": "optimizer steps epochs batch_size shuffle keep_state objective work scheduler clip_norm "
    "accumulate restart_scheduler",
    "evaluation.": "validation models clients every test_sets better test unseen metrics",
    "execution.": "form block precision deterministic cudnn_benchmark",
}
"""The fields that a stack follows, besides those that change no number."""

_REASONS = {
    "local.head_steps": "local.head_steps has two optimisers for each experiment",
    "local.privacy": "local.privacy counts the gradients of each experiment by itself",
    "local.layers": "local.layers has settings by layer, separately for each experiment",
    "evaluation.function": "evaluation.function measures one model after the other",
    "evaluation.statistics": "running statistics are estimated again for each experiment",
}
"""Why a stack does not follow other fields."""


def stackable_groups(
    simulations: Sequence[Simulation], labels: Sequence[Hashable] = (), with_values: bool = True
) -> list[tuple[list[int], str | None]]:
    """Group experiments, by index, into stacks. Each group comes with the reason why it joins no earlier one.

    Experiments with different ``labels`` are known not to share a stack, which saves comparing all pairs.
    Unless ``with_values``, a reason names only the field that differs.
    """
    groups: list[tuple[list[int], str | None]] = []
    joinable: dict[Hashable, list[list[int]]] = {}
    latest = None
    for i, (simulation, label) in enumerate(itertools.zip_longest(simulations, labels)):
        if reason := _why_not_vectorisable(simulation):
            groups.append(([i], reason if groups else None))
            continue
        for group in reversed(joinable.setdefault(label, [])):
            if _incompatible_difference(simulations[group[0]], simulation) is None:
                group.append(i)
                break
        else:
            joinable[label].append([i])
            groups.append(
                (joinable[label][-1], latest and _incompatible_difference(latest, simulation, with_values))
            )
            latest = simulation
    return groups


def split_groups_for_processes(stacks: Iterable[Sequence[T]], processes: float) -> list[Sequence[T]]:
    """Cut the largest stacks into even pieces, until there is one for each process or each trial is alone."""
    stacks = list(stacks)
    pieces = [1] * len(stacks)
    for _ in range(int(min(processes, sum(map(len, stacks)))) - len(stacks)):
        pieces[max(range(len(stacks)), key=lambda i: len(stacks[i]) / pieces[i])] += 1
    return [
        stack[i * len(stack) // number : (i + 1) * len(stack) // number]
        for stack, number in zip(stacks, pieces, strict=True)
        for i in range(number)
    ]


def stackable(simulations: Sequence[Simulation]) -> str | None:
    """Return the reason why experiments cannot train as one stack; None if none is known before they run."""
    first, *others = simulations
    return _why_not_vectorisable(first) or next(
        filter(None, (_incompatible_difference(first, other) for other in others)), None
    )


def _incompatible_difference(a: Simulation, b: Simulation, with_values: bool = True) -> str | None:
    """Return a difference of two experiments that a stack cannot have."""
    for path in _differing_paths(a, b):
        if reason := _why_not_numeric_difference(path, _value_at_path(a, path), _value_at_path(b, path)):
            return reason if with_values else f"{path} differs"
    if a.local.keep_state and not _has_same_initial_opt_state(a, b):
        return "local.optimizer: the state that clients keep begins differently"
    return None


def differences(simulations: Sequence[Simulation]) -> list[str]:
    """Return the dotted paths of fields in which experiments differ."""
    paths = [path for other in simulations[1:] for path in _differing_paths(simulations[0], other)]
    return list(dict.fromkeys(paths))


def _why_not_vectorisable(simulation: Simulation) -> str | None:
    """Return the reason why an experiment cannot join any stack."""
    return next(_unsupported_values(simulation), None) or next(_unsupported_fields(simulation), None)


def _unsupported_fields(simulation: Simulation) -> Iterator[str]:
    """Yield a reason for each field that is set, and that a stack does not follow."""
    for prefix, supported in _SUPPORTED.items():
        part = getattr(simulation, prefix.rstrip(".")) if prefix else simulation
        for name, default in config.defaults(part).items():
            path = prefix + name
            if not (
                name in supported.split()
                or has_effect(path, NO_NUMBER)
                or values_equal(getattr(part, name), default)
            ):
                yield _REASONS.get(path, f"{path} is not known to work in vectorised runs")


def _unsupported_values(simulation: Simulation) -> Iterator[str]:
    """Yield a reason for each part that a stack cannot have."""
    if secret_noise.needs_key(simulation):  # shared noise would cancel in the difference of two models
        yield "private runs without a given seed each have their own secret noise and cohorts"
    if simulation.placement.actors:
        yield f"placement.actors is {simulation.placement.actors}: vectorised runs share one process"
    shared = [name for name, backend in BACKENDS.items() if backend.shared_by_trials]
    if simulation.execution.form not in ("auto", *shared):
        yield f"execution.backend is {simulation.execution.form}"
    if not _is_rule_vectorisable(simulation.rule):
        yield f"rule.{type(simulation.rule).__name__} is not known to work in vectorised runs"
    if isinstance(simulation.model, ModelWithKinds):
        yield "its clients have different networks"
    if simulation.local.is_own and not may_translate(simulation.local):
        yield "your own code trains one client after the other"
    if type(simulation.selection) is not Uniform:
        yield "selection chooses clients separately for each experiment"
    if any(rule.seconds for rule in simulation.stop):
        yield "stop.seconds is the time that an experiment takes by itself"
    yield from _reasons_for_copying_rows(simulation)
    for probe in simulation.probes:
        yield f"probe {type(probe).__name__} looks at one experiment at a time"
    yield from _unsupported_transforms(simulation.uplink)


def _reasons_for_copying_rows(simulation: Simulation) -> Iterator[str]:
    """Yield the reasons why the rows of one trial's clients would have to be copied."""
    if simulation.devices and simulation.devices.ring_changes:
        yield "its clients fail and join"
    if _needs_client_state_for_eval(simulation) and Ending(simulation).budgets:
        yield "runs with both a budget and personal models cannot be vectorised"


def _needs_client_state_for_eval(simulation: Simulation) -> bool:
    """Return whether an evaluation may read what clients keep."""
    models = simulation.evaluation.models
    has_own = simulation.rule.own_models or has_personal_models(simulation)
    reads = "tuned" in models or ("own" in models and has_own)
    return bool(simulation.keep) or (reads and has_client_test_data(simulation))


def _unsupported_transforms(uplink: Sequence[Transform]) -> Iterator[str]:
    for transform in uplink:
        if get_component_trait(transform, "active_rounds") != ALL_ROUNDS or get_component_trait(
            transform, "joins_cohort"
        ):
            yield f"uplink.{type(transform).__name__} changes the clients from round to round"
        if transform.watches or type(transform).told is not Transform.told:
            yield f"uplink.{type(transform).__name__} receives facts about each experiment"


def _is_rule_vectorisable(rule: Rule) -> bool:
    """Return whether a rule may be tried in a stack. Each of raysim's own must declare it."""
    if needs_runtime_guard(rule):
        return True
    says = next(c for c in type(rule).__mro__ if "stacks" in vars(c))
    return rule.stacks and (says is type(rule) or not is_built_in(says))


def _differing_paths(a: Simulation, b: Simulation) -> Iterator[str]:
    """Paths at which two experiments differ, as deep as there are fields."""
    for name, value in fields_without_effects(a, Effect.OUTPUT).items():
        if name not in ("local", "rule") and not values_equal(value, getattr(b, name)):
            yield name
    yield from _differing_subpaths("local", a.local, b.local)
    yield from _differing_subpaths("rule", a.rule, b.rule)


def _differing_subpaths(path: str, a: object, b: object) -> Iterator[str]:
    if values_equal(a, b):
        return
    own = fields_of(type(a)) if type(a) is type(b) and isinstance(a, Plugin) else ()
    if own and not isinstance(a, (Transform, Schedule)):
        for f in own:
            yield from _differing_subpaths(f"{path}.{f.name}", getattr(a, f.name), getattr(b, f.name))
    else:
        yield path


def _value_at_path(simulation: Simulation, path: str) -> object:
    value: object = simulation
    for name in path.split("."):
        value = getattr(value, name)
    return value


def can_vary_within_group(path: str, value: object) -> bool:
    """Return whether each run of a stack can have its own value of this kind."""
    return isinstance(value, (float, Schedule)) and path.startswith(("local.optimizer.", "rule."))


def _why_not_numeric_difference(path: str, a: object, b: object) -> str | None:
    if can_vary_within_group(path, a) and can_vary_within_group(path, b):
        return None
    return f"{path} differs ({shown(a)} and {shown(b)}), and cannot differ among vectorised runs"


def _has_same_initial_opt_state(a: Simulation, b: Simulation) -> bool:
    states = [init_optimizer_state(s.local.optimizer, torch.zeros(1, 2)) for s in (a, b)]
    return all(torch.equal(states[0][name], states[1][name]) for name in states[0].keys() & states[1].keys())
