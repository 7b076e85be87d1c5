"""Warn when a sweep or a cache reuses runs that an earlier release computed wrongly."""

from __future__ import annotations

import contextlib
import json
import re
import warnings
from collections.abc import Iterable, Iterator
from pathlib import Path

import numpy as np
import pandas as pd

from raysim._clients.neural_network.checks.trial_training_step import check_and_wrap_network
from raysim._clients.neural_network.copy_network import copy_network
from raysim._coordinator.legacy import corrections
from raysim._coordinator.legacy.reused_run_warnings import (
    LAST_FAULTY,
    warn_of_buggy_reused_runs,
    warn_of_changed_clients,
    warn_of_user_component_bugs,
)
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import ReproducibilityWarning
from raysim._experiment.simulation import Simulation
from raysim.models.custom import has_user_network

from ..storage.run_records import UNRECORDED, Run
from ..sweeps.definition import SweepDefinition
from ..vectorised import stackable
from ..vectorised.merge_hyperparameters import values_equal
from ..vectorised.vectorise_user_rules import needs_runtime_guard


class LegacyRuns:
    """Warns of the first wrong run among those that one sweep or cache reuses.

    Args:
        where: the sweep or the folder, as the warning names it.
    """

    def __init__(self, where: str) -> None:
        self.where, self.warned = where, False
        self._without_statistics: list[object] = []  # models with their data

    def warn_if_wrong(self, simulation: Simulation, may_stack: bool = True) -> None:
        """Warn, at most once, if the earlier release that stored a run computed its experiment wrongly.

        Args:
            simulation: the experiment.
            may_stack: False if the run is known to have trained by itself.
        """
        if self.warned:
            return
        faults: list[str] = []
        with contextlib.suppress(ConfigError, DataError):  # a table of devices may be gone
            faults += corrections.legacy_metric_bugs(simulation)
        stacked = (
            may_stack
            and corrections.has_vectorised_batch_norm_bug(simulation)
            and _was_vectorisable(simulation)
        )
        if stacked and self._may_have_running_stats(simulation):
            faults.append(
                f"{type(simulation.rule).__name__} moved the running statistics of batch normalisation like weights, "
                "if runs were vectorised"
            )
        if faults:
            self.warned = True
            warnings.warn(
                f"{self.where} reuses runs of an earlier release of raysim, in which {'; and '.join(faults)}. Their "
                "metrics may be wrong. Compute them again with --fresh (in Python: fresh=True).",
                ReproducibilityWarning,
                stacklevel=2,
            )

    def _may_have_running_stats(self, simulation: Simulation) -> bool:
        """Return whether the network has running statistics, or cannot be built here. Only a user's is built."""
        model, parts = simulation.model, (simulation.model, simulation.data)
        if not has_user_network(model):
            return getattr(model, "norm", None) == "batch"
        if any(values_equal(parts, known) for known in self._without_statistics):
            return False
        try:
            dataset, _ = simulation.load()
            module = copy_network(simulation.given_model(dataset))
            if check_and_wrap_network(module, dataset, output=model.output).statistics:
                return True
        except (ConfigError, DataError):
            return True
        self._without_statistics.append(parts)
        return False


def _was_vectorisable(simulation: Simulation) -> bool:
    """Return whether an earlier release could train an experiment in a stack, which had fewer fields then."""
    evaluation = simulation.evaluation
    later = simulation.keep, simulation.devices, evaluation.test, evaluation.unseen, evaluation.metrics
    return not (any(later) or needs_runtime_guard(simulation.rule) or stackable([simulation]))


def warn_of_legacy_runs(definition: SweepDefinition, kept: Iterable[Run]) -> None:
    """Warn if a resumed sweep keeps runs that an earlier release computed wrongly."""
    earlier = LegacyRuns(f"The sweep {definition.name}".rstrip())
    kept = list(kept)
    for run, simulation in _runs_up_to_format(UNRECORDED, definition, kept):
        earlier.warn_if_wrong(simulation, may_stack=not run.history)  # only Ray Tune writes a history
    warn_of_buggy_reused_runs(
        earlier.where, (simulation for _, simulation in _runs_up_to_format(LAST_FAULTY, definition, kept))
    )
    if first := next(_runs_up_to_format(6, definition, kept), None):
        warn_of_changed_clients(earlier.where, first[1])
    if first := next(_runs_up_to_format(7, definition, kept), None):
        warn_of_user_component_bugs(earlier.where, [(7, first[1])])


def warn_of_legacy_costs(folder: Path, table: pd.DataFrame, shown: Path | str) -> None:
    """Warn if a release up to format 5 wrote other iterations for the regimes in a folder, before they are replaced.

    Args:
        folder: the folder on this machine.
        table: the present result, with variant and value in its first columns.
        shown: the folder's name in messages.
    """
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError):  # there are no such results
        release = json.loads((folder / "regimes.json").read_text(encoding="utf-8"))["raysim"]
        earlier = pd.read_csv(folder / "regimes.csv", dtype={"variant": str})
        both = table.merge(earlier, on=list(table.columns[:2]), suffixes=("", "_earlier"))
        is_same = np.allclose(both["iterations"], both["iterations_earlier"], rtol=1e-3, equal_nan=True)
        if re.match(r"0\.[1-5]\.", release) and not is_same:
            warnings.warn(
                f"raysim {release} reported other costs in {shown}. Its search depended on max_rounds, evaluate_every "
                "and the steps in a round, so the new costs replace them.",
                ReproducibilityWarning,
                stacklevel=3,
            )


def _runs_up_to_format(
    format: int, definition: SweepDefinition, kept: list[Run]
) -> Iterator[tuple[Run, Simulation]]:
    """One run of each configuration up to this format, and its experiment. Seeds make no difference."""
    runs = {run.trial: run for run in kept if run.format <= format and run.status != "failed"}
    for run in runs.values():
        with contextlib.suppress(ConfigError):  # drawn values that are refused by now
            yield run, definition.simulation(run.values)
