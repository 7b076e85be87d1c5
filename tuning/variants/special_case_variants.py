"""Finds the variants that are another's special case, as FedAvg is FedAvgM with momentum 0 and server rate 1."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any

from raysim._core.common.equality import values_equal
from raysim._core.plugin import ConfigError
from raysim._experiment.config.list_fields import field_type_and_value
from raysim.optimizers import SGD
from raysim.rules.averaging import Averaging

from ..search.staged_search import StagedSearch
from ..sweeps.definition import SweepDefinition


def link_special_cases(searches: Mapping[str, StagedSearch]) -> list[str]:
    """Tell each adaptive search which of the others are its special cases; return the labels with those first."""
    adaptive = [each for each in searches.values() if each.definition.sampler is not None]
    for general in adaptive:
        general.set_special_cases(
            each for each in adaptive if _is_special_case(each.definition, general.definition)
        )
    return sorted(searches, key=lambda label: searches[label].depth)


def _is_special_case(special: SweepDefinition, general: SweepDefinition) -> bool:
    """Return whether two experiments differ only in parts whose further fields all have neutral values.

    In the place of each, the special case has nothing, a base class, or the plain rule or optimiser. Whether the runs
    are indeed the same shows later; if they are not, that has cost a trial.
    """
    assert general.sampler is not None
    further = general.spaces.keys() - special.spaces.keys()
    if not (special.spaces.keys() < general.spaces.keys() and further <= general.sampler.neutral.keys()):
        return False
    if not all(
        _can_components_match(special, general, name) for name in ("partition", "cohort", "rounds", "model")
    ):
        return False  # as under other conditions, which is quick to see
    with contextlib.suppress(ConfigError):
        parts = {
            owner: field_type_and_value(general.base, owner)[1]
            for owner in {p.rpartition(".")[0] for p in further}
        }
        if all(
            _is_simpler_component(field_type_and_value(special.base, owner)[1], part)
            for owner, part in parts.items()
        ):
            values = {path: field_type_and_value(general.base, path)[1] for path in special.spaces}
            return values_equal(
                special.base.replaced(parts | {"name": general.name}).replaced(values), general.base
            )
    return False


def _can_components_match(special: SweepDefinition, general: SweepDefinition, name: str) -> bool:
    is_tuned = any(path.partition(".")[0] == name for path in general.spaces)
    return is_tuned or values_equal(getattr(special.base, name), getattr(general.base, name))


def _is_simpler_component(part: Any, other: Any) -> bool:
    return part is None or type(part) in (Averaging, SGD) or isinstance(other, type(part))
