"""Which fields of a study's variants stay as they are written, and what tuning has left untouched."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from raysim._core.common.equality import values_equal
from raysim._core.plugin import ConfigError
from raysim._experiment import config
from raysim._experiment.config.list_fields import field_type_and_value, format_field_value
from raysim._experiment.simulation import Simulation
from raysim._jobs.study.conditions import Grid

from ..search.default_ranges import declared_spaces, schedule_base_value_path
from ..storage.run_records import Run


def fixed_by_conditions(
    variants: Mapping[str, Simulation], grid: Grid, over: Mapping[str, Collection[str]]
) -> dict[str, list[str]]:
    """Return by label the fields that would be tuned, but that the condition sets.

    Args:
        variants: experiments by label.
        grid: their conditions. If it does not say what they set, that is whatever differs between them.
        over: the fields that the user has asked to tune, by label.
    """
    fixed = {}
    cells = [cell for cell in grid.cells() if cell[0] in variants]
    for label, condition, variant in cells:
        experiment = variants[label]
        paths = dict.fromkeys(
            [*declared_spaces(experiment), *(schedule_base_value_path(experiment, p) for p in over[label])]
        )
        if grid.fields is None:
            row = [variants[other] for other, _, name in cells if name == variant]
            fixed[label] = [path for path in paths if _has_differing_values(path, row)]
        else:
            # A paper's method, such as FedAdam, takes the fields of its server optimiser as its own.
            names = lambda path: {path, path.replace("rule.server.", "rule."), path.rstrip(".0123456789")}
            fixed[label] = [path for path in paths if not names(path).isdisjoint(grid.fields[condition])]
    return fixed


def _has_differing_values(path: str, experiments: Sequence[Simulation]) -> bool:
    values = []
    for experiment in experiments:
        with contextlib.suppress(ConfigError):  # another part is in its place
            values.append(field_type_and_value(experiment, path)[1])
    return not all(values_equal(values[0], value) for value in values[1:])


def equivalent_variant_groups(
    variants: Mapping[str, Simulation], tuned: Mapping[str, Sequence[str]]
) -> list[list[str]]:
    """Return groups of variants that are equal but for the values of the fields that all of them tune."""
    groups: list[list[str]] = []
    models: dict[tuple[str, ...], dict[str, Any]] = {}
    made: dict[str, Simulation] = {}
    for label, experiment in variants.items():
        paths = tuple(tuned[label])
        with contextlib.suppress(
            ConfigError
        ):  # only a varied part has the field, or the values do not fit this one
            values = models.setdefault(
                paths, {path: field_type_and_value(experiment, path)[1] for path in paths}
            )
            made[label] = experiment.replaced(values | {"name": ""})
            is_twin = lambda other, own=label: (
                tuned[other] == tuned[own] and values_equal(made[other], made[own])
            )
            group = next((group for group in groups if is_twin(group[0])), None)
            if group is None:
                groups.append([label])
            else:
                group.append(label)
    return [group for group in groups if differing_fields(variants, group, tuned[group[0]])]


def differing_fields(
    variants: Mapping[str, Simulation], labels: Sequence[str], paths: Sequence[str]
) -> list[str]:
    """Return those of the fields in which some variants differ."""
    return [path for path in paths if _has_differing_values(path, [variants[label] for label in labels])]


def sole_distinguishing_fields(
    variants: Mapping[str, Simulation],
    tuned: Mapping[str, Sequence[str]],
    asked: Mapping[str, Collection[str]],
) -> dict[str, list[str]]:
    """Return by label the only fields in which a variant differs from another; tuning must keep them.

    Variants with different learning rates of the clients are taken for different starts of the search.

    Args:
        variants: experiments by label.
        tuned: the fields that would be tuned, by label.
        asked: those that the user has named, which are tuned in any case.
    """
    fixed: dict[str, list[str]] = {}
    for group in equivalent_variant_groups(variants, tuned):
        rate = next(iter(declared_spaces(variants[group[0]])), "")
        by_start: dict[Any, list[str]] = {}
        for label in group:
            is_start = rate.startswith("local.") and rate in tuned[label]
            by_start.setdefault(
                field_type_and_value(variants[label], rate)[1] if is_start else None, []
            ).append(label)
        for labels in by_start.values():
            paths = differing_fields(variants, labels, tuned[group[0]])
            fixed |= {label: [path for path in paths if path not in asked[label]] for label in labels}
    return fixed


def untuned_numeric_fields(experiment: Simulation, known: Collection[str]) -> dict[str, float]:
    """Return the rule's numeric fields that are not among the known ones; of the parts inside it, only those in use."""
    paths = [path for path in config.all_paths(experiment.rule, "rule.") if path not in known]
    values = {path: field_type_and_value(experiment, path)[1] for path in paths}
    numbers = {path: value for path, value in values.items() if type(value) in (int, float)}
    return {path: value for path, value in numbers.items() if value or path.count(".") == 1}


def describe_untuned(numbers: Mapping[str, float]) -> str:
    """Return a sentence with fields that are not tuned, and what to write; "" if there are none."""
    if not numbers:
        return ""
    listed = ", ".join(f"{path}={format_field_value(value)}" for path, value in numbers.items())
    path = next((path for path, value in numbers.items() if value > 0), None)
    example = f"[{path}]" if path else f"{{{next(iter(numbers))}: [0, 0.1, 1]}}"
    return f"Not tuned: {listed}. To tune one, write over: {example} in the variant."


def without_effect(runs: Sequence[Run]) -> Iterator[tuple[str, list[Any]]]:
    """Yield each field whose value changes no metric of otherwise equal runs, with the values that show it."""
    finished = [run for run in runs if run.status == "finished"]
    for path in finished[0].values if finished else ():
        alike: dict[str, list[Run]] = {}
        for run in finished:
            alike.setdefault(repr([run.seed, run.values | {path: None}]), []).append(run)
        lines = [line for line in alike.values() if len(line) > 1]
        if lines and all(_have_same_losses(a, b) for line in lines for a, b in itertools.pairwise(line)):
            yield path, list(dict.fromkeys(run.values[path] for line in lines for run in line))


def _have_same_losses(a: Run, b: Run) -> bool:
    numbers = lambda run: [
        {name: value for name, value in row.items() if name != "seconds"} for row in run.rows
    ]
    return numbers(a) == numbers(b)
