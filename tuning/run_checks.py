"""Refusals and warnings about a sweep's runs. None of them keeps a stored sweep from being read."""

from __future__ import annotations

from collections.abc import Iterable

from raysim.core.placement import Placement
from raysim.core.plugin import ConfigError
from raysim.report import judging
from raysim.report.headline import caution
from raysim.report.units import better, is_cost
from raysim.runtime.measuring.guessed_loss import is_guessed

from .definition import NotMeasured, SweepDefinition
from .results import comparable
from .route import choose_route
from .tune.given_objects import OfRayTune


def require_runnable(definition: SweepDefinition) -> None:
    """Refuse to run a sweep whose folder has only the class of its searcher or scheduler."""
    for given in (definition.block.search, definition.scheduler):
        if isinstance(given, OfRayTune) and given.thing is None:
            raise ConfigError(
                f"This sweep has a {given.kind}, which exists in Python only. Resume it from there: "
                "raysim.tuning.sweep(experiment, over, folder=..., resume=True), with that object."
            )


def require_metric(definition: SweepDefinition, columns: Iterable[str]) -> None:
    """Refuse a metric that no run has, or whose direction is unknown.

    Raises:
        ConfigError: the message lists a run's columns, or says how to set the direction.
    """
    columns = [name for name in columns if name != "round"]
    if (
        "loss" not in columns
        and is_guessed(definition.base)
        and not set(definition.block.deciding_columns) <= set(columns)
    ):
        raise NotMeasured(
            f"The sweep ranks by {' at '.join(definition.block.deciding_columns)}, but raysim cannot tell which loss "
            f"fits the function in Local.train. Set Simulation.loss, or rank by one of {', '.join(columns)}."
        )
    if definition.block.metric not in (*columns, "round"):
        raise NotMeasured(
            f"sweep.metric is {definition.block.metric!r}, which no run measures. Known: {', '.join(columns)}."
        )
    if (budget := judging.budget_of(definition.block.at)) and budget[0] not in (*columns, "round"):
        costs = ", ".join(["rounds", *filter(is_cost, columns)])
        raise NotMeasured(f"sweep.at is a budget of {budget[0]}, which no run counts. Known: {costs}.")
    require_direction(definition)


def require_direction(definition: SweepDefinition) -> None:
    """Refuse a metric if it is unknown whether small or large values are better.

    Raises:
        ConfigError: the message says how to set the direction.
    """
    how = (
        "mode: max or mode: min in the block sweep (sweep.mode=max on the command line, mode='max' in Python)"
    )
    better(definition.block.metric, definition.block.mode, how)


def describe_unused_placement(definition: SweepDefinition, on_gpus: bool = False) -> list[str]:
    """Return a sentence for each field of the placement that is set, and that this sweep cannot use.

    Args:
        definition: the sweep.
        on_gpus: whether it reserves GPUs from Ray.
    """
    place = definition.base.placement
    usual = Placement()
    reasons = {}
    if not place.actors:
        reasons["cpus_per_actor"] = "there are no actors. A trial's own CPUs are placement.threads"
        reasons["timeout"] = "there are no actors to wait for"
    elif place.gpus_per_actor and place.device == "cpu":
        reasons["device"] = "actors use the GPU that gpus_per_actor gives them"
    if choose_route(definition.block, place) in ("either", "process") and not (on_gpus or place.actors):
        reasons["wait"] = "this sweep runs in one process"
    given = [name for name in reasons if getattr(place, name) != getattr(usual, name)]
    return [f"placement.{name} has no effect: {reasons[name]}." for name in given]


def metric_warnings(definition: SweepDefinition) -> list[str]:
    """Return warnings of a metric that judges the wrong model, or whose meaning a varied field changes."""
    by_function = definition.base.evaluation.function is not None
    texts = [caution("The sweep", column, definition.kinds) for column in definition.block.deciding_columns]
    texts += [
        comparable.caution(column, definition.spaces, by_function)
        for column in definition.block.deciding_columns
    ]
    return list(filter(None, texts))


def describe_substitution(definition: SweepDefinition) -> str:
    """Return a sentence if the sweep ranks by another metric than the loss that was asked for, else ""."""
    return (
        comparable.explanation(definition.block.metric, definition.spaces) if definition.shared_metric else ""
    )
