"""Runs that differ only in their seed, with the means that the terminal gives for them."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import Any

import numpy as np

from raysim._report.column_formatting import is_cumulative_column
from raysim._tools.web.index.metrics_log import MetricsLog
from raysim._tools.web.index.run_entry import RunTableEntry, json_safe_number

BANDS = ("min", "max")
"""The edges of a curve's band are the columns "min of loss" and "max of loss"."""


def group_seeds(entries: Iterable[RunTableEntry]) -> dict[str, list[RunTableEntry]]:
    """Return the groups of several runs, by a path that no run has.

    As in the terminal, a sweep's configuration has all of its seeds, but other means count only the runs that finished
    or diverged. So the rest are grouped by their status. If a seed ran twice, the earlier run is in another group.
    """
    groups: dict[tuple[Any, ...], list[RunTableEntry]] = defaultdict(list)
    repeats: Counter[tuple[Any, ...]] = Counter()
    for entry in sorted(entries, key=lambda entry: -entry.changed):
        if entry.kind == "trial":
            groups[entry.folder, entry.trial].append(entry)
        elif entry.log.rows:
            status = "finished" if entry.facts["status"] == "diverged" else entry.facts["status"]
            key = entry.folder, entry.label, entry.settings_hash, status
            repeats[key, entry.seed] += 1
            groups[key, repeats[key, entry.seed]].append(entry)
    several = (sorted(runs, key=lambda run: run.seed) for runs in groups.values() if len(runs) > 1)
    return {f"/{runs[0].path}": runs for runs in several}


class SeedGroup:
    """A line of the table while seeds are grouped. It is replaced when one of its runs changes."""

    def __init__(self, path: str, runs: Sequence[RunTableEntry]) -> None:
        self.path, self.number = path, 0  # see run_index.py
        self.run_numbers = [run.number for run in runs]
        self.drawn = [run for run in runs if run.log.rows]
        self.rows = min((run.log.rows for run in self.drawn), default=0)
        self.version = hash(tuple(run.log.version for run in self.drawn)) % 2**50
        self.row = {
            "path": path,
            "runs": [run.path for run in runs],
            "seeds": len(self.drawn),
            "version": self.version,
            "rows": self.rows,
            "metrics": _summarise_metrics(runs),
        }

    def curves(self, logs: Sequence[MetricsLog], names: Collection[str]) -> dict[str, np.ndarray]:
        """Return the means of some columns by round, and their bands; NaN once the runs' evaluations are out of step.

        Args:
            logs: those of the runs in ``drawn``, with their columns in memory.
            names: the wanted columns.
        """
        import pandas as pd  # imported late, because it takes seconds

        from raysim._jobs.study.curves_and_heat_maps import aggregate_over_seeds

        columns = [log.columns or {} for log in logs]
        shared = [name for name in {"round", "loss", *names} if all(name in each for each in columns)]
        if not logs or "round" not in shared:
            return {}
        rows = min(self.rows, *(log.rows for log in logs))
        tables = [pd.DataFrame({name: np.array(each[name][:rows]) for name in shared}) for each in columns]
        curves = {}
        for how in ("mean", *BANDS):
            with np.errstate(all="ignore"):
                table = aggregate_over_seeds(tables, how).reindex(range(self.rows))
            curves |= {
                name if how == "mean" else f"{how} of {name}": table[name].to_numpy() for name in shared
            }
        return curves


def _summarise_metrics(runs: Sequence[RunTableEntry]) -> dict[str, list[Any]]:
    """Return each metric's mean final and best value, followed by both as text."""
    statuses = Counter(run.facts["status"] for run in runs)
    counts = {"runs": len(runs), **{status: statuses[status] for status in ("failed", "diverged", "stopped")}}
    of_runs = [run.final_and_best_values() for run in runs]
    summary = {}
    for name in dict.fromkeys(name for values in of_runs for name in values):
        finals, bests = zip(*(values.get(name, (math.nan, math.nan)) for values in of_runs), strict=True)
        final, final_text = _mean_and_text(name, finals, counts)
        best, best_text = (None, "") if None in bests else _mean_and_text(name, bests, counts)
        summary[name] = [final, best, final_text, best_text]
    return summary


def _mean_and_text(name: str, values: Sequence[Any], counts: dict[str, int]) -> tuple[float | str, str]:
    from raysim._tools.tuning_modules import table

    with np.errstate(all="ignore"):
        mean, sd = float(np.mean(values)), float(np.std(values, ddof=1))
    if (counts["failed"] or counts["diverged"]) and not is_cumulative_column(name):
        mean = math.nan
    row = {**counts, name: mean, f"{name}_sd": sd}
    return json_safe_number(mean), table.format_metric_cell(name, row, counts["runs"])
