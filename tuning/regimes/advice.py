"""The table of a probe of scaling, and advice on which value to use."""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence

import numpy as np
import pandas as pd

from raysim.report.units import data_size, with_spread
from raysim.report.written_table import WrittenTable

from .fits import Fit
from .regimes_config import server_optimizer
from .result import Finding, RegimesResult

NAMES = {"batch_size": "batch", "clients": "clients", "local_steps": "local steps"}
_MORE = {
    "batch_size": "doubling the batch",
    "clients": "doubling the clients",
    "local_steps": "doubling the local steps",
}
_BOUND = {"high": "≥ ", "low": "≤ "}  # marks a best step size at the edge of the search
_KNEE = -0.4  # slope of log cost between linear scaling and saturation
_FIRST_KNEE = -0.7  # slope between linear scaling and diminishing returns
_LITTLE = 0.25  # share of the cost that a doubling saves


def table(regimes: RegimesResult) -> pd.DataFrame:
    """Return a row per variant and value: best step size, and cost of the target as mean and ``_sd`` over seeds.

    Columns: variant, the axis, lr, iterations, rounds, examples (of all clients together), bits_up; for a language
    model, tokens and batch_tokens; if clients have devices, sim_seconds. All are interpolated within the round that
    reaches the target. Values are NaN if no step size reached the target with every seed.
    """
    rows = []
    for label, finding in regimes.findings.items():
        for value in regimes.block.values:
            rows.append({"variant": label, regimes.block.along: value, **_costs(regimes, finding, value)})
    return pd.DataFrame(rows)


def _has_devices(regimes: RegimesResult) -> bool:
    return any(finding.simulation.devices is not None for finding in regimes.findings.values())


def _of_tokens(regimes: RegimesResult) -> bool:
    return any(finding.length for finding in regimes.findings.values())


def _costs(regimes: RegimesResult, found: Finding, value: int) -> dict[str, float]:
    names = ("lr", "iterations", "iterations_sd", "rounds", "rounds_sd", "examples", "bits_up")
    timed = ("sim_seconds", "sim_seconds_sd") if _has_devices(regimes) else ()
    tokens = ("tokens", "batch_tokens") if _of_tokens(regimes) else ()
    if value not in found.best:
        return dict.fromkeys([*names, *tokens, *timed], math.nan)
    lr, rounds, tables = found.best[value]
    iterations, last = regimes.iterations(found, value), tables[0].iloc[-1]
    local = found.simulation.local
    clients = value if regimes.block.along == "clients" else len(found.shares_N)
    batch = (
        value
        if regimes.block.along == "batch_size"
        else local.examples_per_step or found.shares_N.sum() / clients
    )
    cohort = float(last["client_updates"]) / float(last["round"])
    spent = lambda c: np.mean([np.interp(r, t["round"], t[c]) for r, t in zip(rounds, tables, strict=True)])
    values = (
        lr, iterations.mean(), _sd(iterations), rounds.mean(), _sd(rounds), iterations.mean() * batch * cohort,
        spent("bits_up"),
    )  # fmt: skip
    costs = {name: float(number) for name, number in zip(names, values, strict=True)}
    if all("examples_seen" in table for table in tables):  # stored runs of earlier releases lack it
        costs["examples"] = float(spent("examples_seen"))
    if tokens:
        length = found.length or math.nan
        costs |= {"tokens": costs["examples"] * length, "batch_tokens": batch * cohort * length}
    if timed:
        seconds = regimes.sim_seconds(found, value) if found.simulation.devices else np.array([math.nan])
        costs |= {"sim_seconds": float(seconds.mean()), "sim_seconds_sd": _sd(seconds)}
    return costs


def _sd(values: np.ndarray) -> float:
    return float(values.std(ddof=1)) if len(values) > 1 else math.nan


def table_with_units(regimes: RegimesResult) -> WrittenTable:
    """Return the table with units."""
    block, several, timed = regimes.block, len(regimes.findings) > 1, _has_devices(regimes)
    spread = f"mean ± standard deviation of {block.seeds} seeds" if block.seeds > 1 else "one seed"
    title = f"{regimes.name}: to {block.metric.replace('_', ' ')} {block.target:g}, {spread}"
    tokens = _of_tokens(regimes)
    data = ["tokens a step", "tokens"] if tokens else ["examples"]
    heads = [NAMES[block.along], "best step size", "iterations", "rounds", *data, "uplink"]
    rows = []
    for row in table(regimes).to_dict("records"):
        finding, value = regimes.findings[row["variant"]], row[block.along]
        cells = [str(row["variant"])] if several else []
        cells += [
            f"{value:,}",
            _rate(finding, value, 3) if value in finding.best else _missed_cell(finding, value, block.seeds),
        ]
        cells += [_with_spread(row[c], row[f"{c}_sd"]) for c in ("iterations", "rounds")]
        counts = [row["batch_tokens"], row["tokens"]] if tokens else [row["examples"]]
        cells += [f"{count:,.0f}" if math.isfinite(count) else "–" for count in counts]
        cells += [data_size(row["bits_up"]) if math.isfinite(row["bits_up"]) else "–"]
        cells += [with_spread("sim_seconds", row["sim_seconds"], row["sim_seconds_sd"])] if timed else []
        rows.append(tuple(cells))
    columns = ("variant",) * several + (*heads,) + ("simulated time",) * timed
    return WrittenTable(title, columns, tuple(rows))


def _missed_cell(found: Finding, value: int, seeds: int) -> str:
    """The cell of a value without a best step size: "2 of 3 seeds, at 0.1"."""
    if value not in found.partly:  # the probe was stopped
        return "not tried"
    rate, reached = found.partly[value]
    return f"{reached} of {seeds} seeds, at {rate:.3g}" if reached else "not reached"


def _with_spread(mean: float, sd: float) -> str:
    if not math.isfinite(mean):
        return "–"
    digits = 0 if mean >= 100 else 1
    return f"{mean:,.{digits}f}" + (f" ± {sd:,.{digits}f}" if math.isfinite(sd) else "")


# ---- in words --------------------------------------------------------------------------------------------------


def text(regimes: RegimesResult) -> str:
    """Return a paragraph for each variant: which value to use, and the regimes."""
    several = len(regimes.findings) > 1
    return "\n".join(
        (f"{label}: " if several else "") + " ".join(_sentences(regimes, finding))
        for label, finding in regimes.findings.items()
    )


def _sentences(regimes: RegimesResult, found: Finding) -> list[str]:
    values = sorted(found.best)
    if not values:
        some = any(reached for _, reached in found.partly.values())
        every = f" with all {regimes.block.seeds} seeds" if some else ""
        return [
            f"No step size reached the target{every}. Raise max_rounds, start from a smaller step size, widen steps, "
            "or choose an easier target."
        ]
    if found.fit is not None and found.fit.follows:
        use = _value_to_use(found.fit, values)
        sentences = [
            _advice(regimes, found, found.fit, use),
            _diminishing_note(regimes, found, found.fit, use),
        ]
        sentences += [_sizes(found.fit, bool(regimes.in_tokens(found))), _end(found.fit, values[-1])]
    else:
        sentences = [_no_regimes(regimes, found, values), _trade(regimes, found, values)]
    if server_optimizer(regimes.block, found.simulation):
        sentences.append("Step sizes are the server's.")
    return [
        s
        for s in [
            *sentences,
            _ends(found),
            _short_rounds(found),
            _first_rounds(found),
            _theory(found),
            _noise(found),
        ]
        if s
    ]


def _value_to_use(fit: Fit, values: Sequence[int]) -> int:
    """Return the largest value that pays: near-linear gain with two critical sizes, else a quarter per doubling."""
    two = len(fit.critical) == 2 and fit.apart
    use = values[0]
    for before, value in itertools.pairwise(values):
        if fit.slope(before, value) > (_FIRST_KNEE if two else _KNEE):
            break
        use = value
    return use


def _advice(regimes: RegimesResult, found: Finding, fit: Fit, use: int) -> str:
    """The value to use, and its cost."""
    axis, cost, first = regimes.block.along, regimes.block.unit, min(found.best)
    start, end = (float(regimes.cost(found, v).mean()) for v in (first, use))
    each = regimes.in_tokens(found)
    tokens = f" ({use * each:,} tokens a step)" if each else ""
    sentence = f"Use {_axis_text(axis, use)}{tokens} with step size {_rate(found, use)}"
    if use == first:
        later = [v for v in found.best if v > use]
        why = f"the next value tried, {min(later)}, is already beyond linear scaling"
        if 1 - 2 ** fit.slope(use) < _LITTLE:
            why = f"{_MORE[axis]} saves little from the start"
        return f"{sentence}: {why} ({regimes.amount(start)})."
    per_doubling = (end / start) ** (1 / math.log2(use / first))
    kept = "about halves" if per_doubling < 0.55 else f"takes {per_doubling:.2f} times"
    sentence += f": up to here {_MORE[axis]} {kept} the {cost}, "
    sentence += f"from {regimes.number(start)} at {first} to {regimes.number(end)}"
    if axis == "batch_size":
        few, many = (_costs(regimes, found, value)["examples"] for value in (first, use))
        sentence += f", for {many / few:.2g} times the examples"
    return sentence + "."


def _no_regimes(regimes: RegimesResult, found: Finding, values: Sequence[int]) -> str:
    needed = regimes.sizes(found) + 2
    if found.fit is None:
        usable = len(found.usable_values)
        return f"No regimes: too few values for a fit, {usable} reached the target and {needed} are needed."
    if regimes.block.seeds == 1:
        return "No regimes: with one seed the measurements scatter too much, or they follow another curve."
    return f"No regimes: the {regimes.block.unit} do not follow a curve with a critical size."


def _trade(regimes: RegimesResult, found: Finding, values: Sequence[int]) -> str:
    """Savings and costs along the values if there are no regimes."""
    first, last, along = values[0], values[-1], regimes.block.along
    before, after = (_costs(regimes, found, v) for v in (first, last))
    cost, unit, rate = regimes.block.cost_column, regimes.block.unit, _rate(found, first)
    if first == last:
        return (
            f"Only {_axis_text(along, first)} did, in {regimes.amount(before[cost])} with step size {rate}."
        )
    each = lambda name: (after[name] / before[name]) ** (1 / math.log2(last / first))
    span = f"batch {first} to {last}" if along == "batch_size" else f"{first} to {last} {NAMES[along]}"
    bits, examples = (
        f"{shown(before[c])} to {shown(after[c])}"
        for c, shown in (("bits_up", data_size), ("examples", "{:,.0f}".format))
    )
    return (
        f"From {span} the {unit} go from {regimes.number(before[cost])} to {regimes.number(after[cost])}, "
        f"{each(cost):.2f} times for each doubling, and the examples {each('examples'):.2f} times, "
        f"with step sizes from {rate} to {_rate(found, last)}. Choose by what costs you most: "
        f"the uplink goes from {bits}, the examples from {examples}."
    )


def _diminishing_note(regimes: RegimesResult, found: Finding, fit: Fit, use: int) -> str:
    """A sentence on what each doubling still saves between two critical sizes; "" if there is no such range."""
    between = [v for v in found.best if v > use and fit.critical[0] < v * fit.unit <= fit.critical[-1] * 1.05]
    if len(fit.critical) == 1 or not fit.apart or not between:
        return ""
    last = max(between)
    costs = [float(regimes.cost(found, v).mean()) for v in (use, last)]
    per_doubling = (costs[1] / costs[0]) ** (1 / math.log2(last / use))
    return (
        f"Up to {last} with step size {_rate(found, last)}, returns diminish: each doubling takes "
        f"{per_doubling:.2f} times the {regimes.block.unit}, down to {regimes.amount(costs[1])}."
    )


def _axis_text(along: str, value: int) -> str:
    """A value with its axis: "batch 4", "1 client"."""
    if along == "batch_size":
        return f"batch {value}"
    return f"{value} {NAMES[along] if value > 1 else NAMES[along][:-1]}"


def _rate(found: Finding, value: int, digits: int = 2) -> str:
    """The best step size of a value, with ≥ or ≤ if the search ended at it."""
    return f"{_BOUND.get(found.edges.get(value, ''), '')}{found.best[value][0]:.{digits}g}"


def _ends(found: Finding) -> str:
    """Values at which a better step size may lie beyond those tried."""
    where = ", ".join(str(v) for v in sorted(found.edges))
    return (
        f"At {where} the best step size is the last one tried on its side: start closer to it."
        if where
        else ""
    )


def _short_rounds(found: Finding) -> str:
    """Values whose runs had fewer steps in a round than the experiment."""
    where = ", ".join(f"{steps} at batch {value}" for value, steps in sorted(found.shortened.items()))
    return where and f"To find the step of the target, rounds had fewer local steps: {where}."


def _first_rounds(found: Finding) -> str:
    """Values whose costs are only known to be below that of one round."""
    early = ", ".join(str(value) for value in sorted(found.best) if value not in found.usable_values)
    return early and (
        f"At {early} the first round reaches the target, so the cost there is at most that of one "
        "round, and is left out of the fit. Choose a harder target."
    )


def _sizes(fit: Fit, in_tokens: bool) -> str:
    """The critical sizes with their intervals."""
    unit = ", in tokens of one step of all clients," if in_tokens else ""
    between = lambda low, high: f"({format_size(low)} to {format_size(high)})"
    if not fit.apart:
        ends = min(low for low, _ in fit.intervals), max(high for _, high in fit.intervals)
        one = f"about {format_size(fit.critical[0])} {between(*ends)}"
        return f"Critical size{unit} with {fit.level:.0%} interval: {one}; one or two, the measurements do not tell."
    names = ["m*"] if len(fit.critical) == 1 else ["m1*", "m2*"]
    parts = [
        f"{name} = {format_size(size)} {between(*ends)}"
        for name, size, ends in zip(names, fit.critical, fit.intervals, strict=True)
    ]
    s = "s" * (len(parts) > 1)
    return f"Critical size{s}{unit} with {fit.level:.0%} interval{s}: {' and '.join(parts)}."


def _end(fit: Fit, last: int) -> str:
    """Describe how much larger values still gain."""
    slope = fit.slope(last)
    if slope < -0.7:
        return f"At {last} the gain is still almost linear: larger values may help."
    gain = 1 - 2**slope
    if slope < -0.25:
        return f"At {last} doubling still saves {gain:.0%}."
    return f"At {last} it is saturated: doubling saves {gain:.0%}."


def _theory(found: Finding) -> str:
    if found.theory is None:
        return ""
    values = " and ".join(format_size(v) for v in found.theory.critical(found.simulation.local.optimizer))
    if found.theory.exact:
        return f"Theory, from the training data's constants: {values}."
    return f"Least squares on the network's linearisation at the start would have {values}."


def _noise(found: Finding) -> str:
    if not len(found.noise):
        return f"No gradient noise scale: {found.no_noise}" if found.no_noise else ""
    low, mid, high = (format_size(v) for v in np.quantile(found.noise * (found.length or 1), (0.1, 0.5, 0.9)))
    return f"Gradient noise scale along the run: {mid} {'tokens' if found.length else 'examples'} ({low} to {high})."


def format_size(size: float) -> str:
    """Format a critical size with at most three digits, or "∞"."""
    if not math.isfinite(size):
        return "∞"
    return f"{size:,.0f}" if size >= 100 else f"{size:.2g}" if size < 10 else f"{size:.0f}"
