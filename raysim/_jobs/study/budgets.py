"""Budgets, at which a study compares its variants: equal rounds, bits, simulated time or ε."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Collection, Mapping
from typing import Any

from raysim._core.common.equality import same
from raysim._core.plugin import ConfigError, shown
from raysim._experiment.simulation import Simulation
from raysim._experiment.stopping import BUDGETS, Stop
from raysim._jobs.study.run_length import binding_budgets, needs_length, planned_privacy, with_length
from raysim._jobs.study.variants import naming_variant
from raysim._report import run_scoring
from raysim._report.tables import Runs
from raysim._report.units import label, with_unit

KNOWN = ("rounds", *(name for name in BUDGETS if name != "seconds"))
"""Wall time is left out, since it depends on how the runs are stacked."""


def _require_budget(budget: Any, where: str) -> None:
    """Refuse anything but one cost with its limit."""
    is_one = isinstance(budget, Mapping) and len(budget) == 1 and next(iter(budget)) in KNOWN
    limit = next(iter(budget.values())) if is_one else None
    if not (isinstance(limit, (int, float)) and 0 < limit < math.inf) or ("rounds" in budget and limit % 1):
        raise ConfigError(
            f"{where} is one cost with its limit, such as {{bits_up: 1e9}}, got {shown(budget)}. Costs: "
            f"{', '.join(KNOWN)}."
        )


def all_within(
    variants: Mapping[str, Simulation], budget: Mapping[str, float] | None, where: str = "study.budget"
) -> dict[str, Simulation]:
    """Return experiments that end before they exceed a budget. ``pilot_runs.py`` finds the length that they then have.

    Raises:
        ConfigError: it is no budget, or a variant does not count that cost.
    """
    made = dict(variants)
    if budget is not None:
        _require_budget(budget, where)
        for variant, simulation in variants.items():
            with naming_variant(variant):
                made[variant] = within(simulation, budget)
    return made


def within(simulation: Simulation, budget: Mapping[str, float] | None) -> Simulation:
    """Return an experiment that ends before it exceeds a budget, which has been checked or is None."""
    if budget is None:
        return simulation
    if "rounds" in budget:
        return with_length(simulation, int(budget["rounds"]))
    limits: Any = budget
    stop = Stop(**limits)
    return simulation if stop in simulation.stop else simulation.replaced(stop=(*simulation.stop, stop))


def within_if_needed(
    simulation: Simulation, budget: run_scoring.Budget, fixed: Collection[str]
) -> Simulation:
    """Return an experiment that ends at a budget if its noise or a schedule depends on that; else as it is.

    Args:
        simulation: the experiment.
        budget: any cost with its limit.
        fixed: see ``with_length``.
    """
    cost, limit = budget
    if cost == "round":
        short = with_length(simulation, max(1, min(simulation.rounds, int(limit))), fixed)
        is_planned = planned_privacy(short) or not same(short.replaced(rounds=simulation.rounds), simulation)
        return short if is_planned else simulation
    if cost in KNOWN:
        with contextlib.suppress(ConfigError):  # no run counts this cost; the sweep reports that
            limited = within(simulation, {cost: limit})
            return limited if budget in binding_budgets(limited) and needs_length(limited) else simulation
    return simulation


def describe_budget(budget: Mapping[str, float], runs: Runs, variants: Mapping[str, Simulation]) -> str:
    """Return a sentence on the budget, which names the variants whose written rounds end before they have spent it."""
    [(cost, limit)] = budget.items()
    if cost == "rounds":
        return f"Compared after {limit:,.0f} rounds."

    def is_short(variant: str, table: Any) -> bool:
        return run_scoring.leaves_unspent(
            run_scoring.rows_of(table, [cost]), (cost, limit), variants[variant].rounds
        )

    short = [f'"{variant}"' for variant, tables in runs.items() if any(is_short(variant, t) for t in tables)]
    text = f"Compared at {label(cost)} ≤ {with_unit(cost, limit)}."
    return (
        f"{text} The rounds of {', '.join(short)} end before that is spent. Raise rounds." if short else text
    )
