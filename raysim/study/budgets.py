"""Budgets, at which a study compares its variants: equal rounds, bits, simulated time or ε."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from raysim.core.plugin import ConfigError, shown
from raysim.report.tables import Runs, has_diverged
from raysim.report.units import label, with_unit
from raysim.simulation import Simulation
from raysim.stopping import BUDGETS, Stop, why_over
from raysim.study.variants import naming_variant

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
    """Return experiments that end before they exceed a budget.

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
    """Return one such experiment, given a valid budget or none."""
    if budget is None:
        return simulation
    if "rounds" in budget:
        return simulation.replaced(rounds=int(budget["rounds"]))
    limits: Any = budget
    stop = Stop(**limits)
    return simulation if stop in simulation.stop else simulation.replaced(stop=(*simulation.stop, stop))


def describe_budget(budget: Mapping[str, float], runs: Runs, variants: Mapping[str, Simulation]) -> str:
    """Return a sentence on the budget, which names the variants whose rounds end before they have spent it."""
    [(cost, limit)] = budget.items()
    if cost == "rounds":
        return f"Compared after {limit:,.0f} rounds."

    def is_short(variant: str, table: Any) -> bool:
        """Whether another round like the mean one would have fitted."""
        last = table.iloc[-1]
        if last["round"] < variants[variant].rounds:  # a longer round than the mean may have ended it
            return False
        has_room = last.get(cost, 0) * (1 + 1 / max(1, last["round"])) <= limit
        return (
            has_room and not has_diverged(table) and not why_over(variants[variant], table.to_dict("records"))
        )

    short = [f'"{variant}"' for variant, tables in runs.items() if any(is_short(variant, t) for t in tables)]
    text = f"Compared at {label(cost)} ≤ {with_unit(cost, limit)}."
    return (
        f"{text} The rounds of {', '.join(short)} end before that is spent. Raise rounds." if short else text
    )
