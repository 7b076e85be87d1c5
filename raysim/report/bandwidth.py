"""Simulated time to a target against bandwidth, from the columns of ``Devices.bandwidths``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
import pandas as pd

from raysim.clock.devices import bandwidth_of
from raysim.core.plugin import ConfigError
from raysim.report import plots
from raysim.report.tables import Runs
from raysim.report.targets import in_words, spent
from raysim.report.units import scale

if TYPE_CHECKING:
    from matplotlib.axes import Axes

BANDWIDTH = "bandwidth"
"""Stands for a column on the horizontal axis of a study's panel."""


def times_to_target(runs: Runs, target: Mapping[str, float]) -> pd.DataFrame:
    """Return a row for each variant and bandwidth, with the simulated seconds until the target was first met.

    ``seconds``, ``seconds_min`` and ``seconds_max`` are over seeds, and NaN unless all seeds met it.

    Raises:
        ConfigError: a variant was not timed at further bandwidths.
    """
    found = []
    for variant, tables in runs.items():
        rates = {column: rate for column in map(str, tables[0].columns) if (rate := bandwidth_of(column))}
        if not rates:
            raise ConfigError(
                f"Variant {variant!r} has no times at other bandwidths. Give the experiment some, such as "
                "devices.bandwidths: [1.0e+7, 1.0e+9, 1.0e+11]."
            )
        seeds: list[Any] = [table.to_dict("records") for table in tables]
        for column, rate in sorted(rates.items(), key=lambda pair: pair[1]):
            each = np.array([spent(rows, target, column) for rows in seeds])
            found.append((variant, rate, each.mean(), each.min(), each.max()))
    return pd.DataFrame(found, columns=["variant", BANDWIDTH, "seconds", "seconds_min", "seconds_max"])


def draw_times(panel: Axes, runs: Runs, target: Mapping[str, float], looks: Sequence[dict[str, Any]]) -> None:
    """Draw each variant's time to a target, on logarithmic axes; those that miss it are named.

    Args:
        panel: empty axes.
        runs: metrics by variant, a table for each seed.
        target: one metric with its value.
        looks: ``plots.line_style`` of each variant, with its label.
    """
    from matplotlib.ticker import EngFormatter

    times, missed = times_to_target(runs, target), []
    per, unit = scale("sim_seconds", float(times["seconds"].fillna(0).max()))
    for variant, look in zip(runs, looks, strict=True):
        rate, mean, low, high = times[times["variant"] == variant].iloc[:, 1:].to_numpy(float).T
        label = plots.literal(look["label"])
        panel.plot(rate, mean / per, **look | {"label": label, "marker": "o", "markersize": 3})
        panel.fill_between(rate, low / per, high / per, color=look["color"], alpha=0.15, linewidth=0)
        missed += [label] if np.isnan(mean).all() else []
    seconds = times["seconds"].to_numpy(float)
    if (seconds := seconds[seconds > 0]).size:
        plots.make_logarithmic(panel, float(np.log10(seconds.max() / seconds.min())))
    panel.set_xlim(times[BANDWIDTH].min() / 1.3, times[BANDWIDTH].max() * 1.3)
    panel.set(
        xscale="log", xlabel="bandwidth (bit/s)", ylabel=f"simulated time to {in_words(target)} ({unit})"
    )
    panel.xaxis.set_major_formatter(EngFormatter(sep=" "))
    if missed:
        text = "\n".join(["not reached by every seed:", *missed])
        panel.text(0.98, 0.98, text, transform=panel.transAxes, ha="right", va="top", fontsize="small")
    plots.quieten(panel)
