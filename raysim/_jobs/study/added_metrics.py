"""Measures a stored run's final model by metrics that the user has added since. Its folder stays as it is."""

from __future__ import annotations

import math
from collections.abc import Mapping
from pathlib import Path

import pandas as pd

from raysim._clients.hardware.global_random_generators import seed_generators_inside
from raysim._coordinator.measuring.evaluate_with_user_function import make_evaluator
from raysim._coordinator.measuring.recompute_personal_models import restore_in_this_process
from raysim._coordinator.replay.judging import COARSE, StaleRuns
from raysim._core.plugin import ConfigError
from raysim._experiment.simulation import Simulation

ADDED = "added"
"""The key of these values in the ``attrs`` of a run's metrics."""


def list_added(simulation: Simulation, begun: Simulation) -> set[str]:
    """Return the names of an experiment's metrics that a run began without."""
    return simulation.evaluation.measured - begun.evaluation.measured


def measure(simulation: Simulation, place: Path | str, table: pd.DataFrame, cure: str) -> dict[str, float]:
    """Return the final values of the columns that a finished run's metrics lack.

    Raises:
        StaleRuns: its final model is gone, or does not give the stored loss. The message ends with ``cure``.
    """
    last = table.iloc[-1]
    round = int(last["round"])
    try:
        with (
            restore_in_this_process(simulation, place, round, may_differ=True) as (prepared, workers, server),
            seed_generators_inside(simulation.seed, round, "server", "evaluation"),
        ):
            row, _ = make_evaluator(prepared, workers).measure(server, ends=lambda _: True)
        if "loss" in row and not math.isclose(row["loss"], last["loss"], rel_tol=COARSE, abs_tol=1e-6):
            raise ConfigError(f"Its loss was {last['loss']:g}, and is {row['loss']:g} now.")
    except ConfigError as error:
        raise StaleRuns(f"The final model in {place} cannot give the new metric. {error}", cure) from None
    return {column: value for column, value in row.items() if column not in table}


def with_final_values(table: pd.DataFrame, values: Mapping[str, float]) -> pd.DataFrame:
    """Return a run's metrics with further columns, which have a value only in the last row."""
    if not values:
        return table
    table = table.assign(**{name: [math.nan] * (len(table) - 1) + [value] for name, value in values.items()})
    table.attrs[ADDED] = dict(values)
    return table
