"""Explains why a variant cannot be built under a condition, by trying what the user may have meant."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator
from typing import Any

from raysim._core.plugin import ConfigError
from raysim._experiment.config.dotted_paths import LISTS
from raysim._experiment.config.list_fields import field_type_and_value
from raysim._experiment.simulation import Simulation
from raysim._jobs.study.variants import suggest_axis_syntax

Steps = tuple[dict[str, Any], ...]
"""The changes of a condition, axis by axis."""
Build = Callable[[str, Steps], Simulation]


@contextlib.contextmanager
def explain_condition_errors(
    variant: str, steps: Steps, variants: Collection[str], build: Build
) -> Iterator[None]:
    """Improve the message of a ConfigError from ``build(variant, steps)``; ``variants`` are all of the study's."""
    try:
        yield
    except ConfigError as error:
        if hint := _suggest_axis_for_list(variant, steps, build):
            raise ConfigError(f"{error} {hint}") from None
        for other in variants if steps else ():
            if hint := _describe_missing_field(variant, other, steps, build):
                raise ConfigError(hint) from None
            if hint := _suggest_axis_for_list(other, steps, build):
                raise ConfigError(f"A condition has a list in the place of one value. {hint}") from None
        raise


def _describe_missing_field(variant: str, other: str, steps: Steps, build: Build) -> str:
    """Explain a condition that sets a field which only the other variant has; else return ""."""
    plain = _try_building(build, variant, ())
    fitting = _try_building(build, other, steps)
    if plain is None or fitting is None:
        return ""
    values = dict(_flatten_changes(steps))
    for path in values:
        names = path.split(".")
        for end in range(1, len(names) + 1):
            field = ".".join(names[:end])
            if _has_field(fitting, field) and not _has_field(plain, field):
                return (
                    f"Variant {variant!r} has no field {field}, but a condition sets it, and every variant runs under "
                    f"every condition. Move {field} from the conditions into the variants, with a copy of {other!r} "
                    f"for each value. Or run {variant!r} in a separate study."
                )
            if field in values or f"{field}.name" in values:  # the condition brings its own part
                break
    return ""


def _suggest_axis_for_list(variant: str, steps: Steps, build: Build) -> str:
    """Show an axis if a field has a list in the place of a single value; else return ""."""
    lists = {
        path: value
        for path, value in _flatten_changes(steps)
        if isinstance(value, (list, tuple)) and value and path.rpartition(".")[2] not in LISTS
    }
    for paths in filter(None, [*([path] for path in lists), list(lists)]):
        if _try_building(build, variant, (*steps, {path: lists[path][0] for path in paths})):
            return suggest_axis_syntax(paths[0], lists[paths[0]])
    return ""


def _flatten_changes(steps: Steps, prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield what some changes set, by dotted path; lists stay whole."""
    for changes in steps:
        for path, value in changes.items():
            if isinstance(value, dict):
                yield from _flatten_changes((value,), f"{prefix}{path}.")
            else:
                yield f"{prefix}{path}", value


def _try_building(build: Build, variant: str, steps: Steps) -> Simulation | None:
    try:
        return build(variant, steps)
    except ConfigError:
        return None


def _has_field(experiment: Simulation, path: str) -> bool:
    try:
        field_type_and_value(experiment, path)
    except ConfigError:
        return False
    return True
