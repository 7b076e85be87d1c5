"""Budgets, at which a study compares its variants: equal rounds, bits, simulated time or ε."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Collection, Mapping
from typing import Any

from raysim._core.common.equality import values_equal
from raysim._core.plugin import ConfigError, shown
from raysim._experiment.simulation import Simulation
from raysim._experiment.stop_rules import BUDGETS, Stop
from raysim._jobs.study.fit_schedules_to_length import (
    budgets_limiting_rounds,
    needs_length_in_advance,
    planned_privacy,
    with_rounds_and_schedules,
)
from raysim._jobs.study.variants import prefix_errors_with_variant
from raysim._report import run_scoring
from raysim._report.column_formatting import format_with_unit, label
from raysim._report.run_tables import Runs

KNOWN = ("rounds", *(name for name in BUDGETS if name != "seconds"))
"""Wall time is left out, since it depends on how the runs are stacked."""


def _validate_budget(budget: Any, where: str) -> None:
    """Refuse anything but one cost with its limit."""
    is_one = isinstance(budget, Mapping) and len(budget) == 1 and next(iter(budget)) in KNOWN
    limit = next(iter(budget.values())) if is_one else None
    if not (isinstance(limit, (int, float)) and 0 < limit < math.inf) or ("rounds" in budget and limit % 1):
        raise ConfigError(
            f"{where} is one cost with its limit, such as {{bits_up: 1e9}}, got {shown(budget)}. Costs: "
            f"{', '.join(KNOWN)}."
        )


def limit_all_to_budget(
    variants: Mapping[str, Simulation], budget: Mapping[str, float] | None, where: str = "study.budget"
) -> dict[str, Simulation]:
    """Return experiments that end before they exceed a budget. ``rounds_within_budget.py`` finds their length.

    Raises:
        ConfigError: it is no budget, or a variant does not count that cost.
    """
    made = dict(variants)
    if budget is not None:
        _validate_budget(budget, where)
        for variant, simulation in variants.items():
            with prefix_errors_with_variant(variant):
                made[variant] = limit_to_budget(simulation, budget)
    return made


def limit_to_budget(simulation: Simulation, budget: Mapping[str, float] | None) -> Simulation:
    """Return an experiment that ends before it exceeds a budget, which has been checked or is None."""
    if budget is None:
        return simulation
    if "rounds" in budget:
        return with_rounds_and_schedules(simulation, int(budget["rounds"]))
    limits: Any = budget
    stop = Stop(**limits)
    return simulation if stop in simulation.stop else simulation.replaced(stop=(*simulation.stop, stop))


def limit_to_budget_if_needed(
    simulation: Simulation, budget: run_scoring.Budget, fixed: Collection[str]
) -> Simulation:
    """Return an experiment that ends at a budget if its noise or a schedule depends on that; else as it is.

    Args:
        simulation: the experiment.
        budget: any cost with its limit.
        fixed: see ``with_rounds_and_schedules``.
    """
    cost, limit = budget
    if cost == "round":
        short = with_rounds_and_schedules(simulation, max(1, min(simulation.rounds, int(limit))), fixed)
        is_planned = planned_privacy(short) or not values_equal(
            short.replaced(rounds=simulation.rounds), simulation
        )
        return short if is_planned else simulation
    if cost in KNOWN:
        with contextlib.suppress(ConfigError):  # no run counts this cost; the sweep reports that
            limited = limit_to_budget(simulation, {cost: limit})
            return (
                limited
                if budget in budgets_limiting_rounds(limited) and needs_length_in_advance(limited)
                else simulation
            )
    return simulation


def describe_budget(budget: Mapping[str, float], runs: Runs, rounds: Mapping[str, int]) -> str:
    """Return a sentence on the budget, which names the variants whose ``rounds`` end before they have spent it."""
    [(cost, limit)] = budget.items()
    if cost == "rounds":
        return f"Compared after {limit:,.0f} rounds."

    def is_short(variant: str, table: Any) -> bool:
        return run_scoring.has_unspent_budget(
            run_scoring.table_to_metric_rows(table, [cost]), (cost, limit), rounds[variant]
        )

    short = [f'"{variant}"' for variant, tables in runs.items() if any(is_short(variant, t) for t in tables)]
    text = f"Compared at {label(cost)} ≤ {format_with_unit(cost, limit)}."
    return (
        f"{text} The rounds of {', '.join(short)} end before that is spent. Raise rounds." if short else text
    )
