"""Metrics change no training, so a stored run also serves an experiment that has more or fewer of them."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

from raysim._core.plugin import ConfigError
from raysim._exchange.evaluation.metric_interface import Metric
from raysim._experiment import config
from raysim._experiment.config.diff_experiments import CodeChange, differences
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage.find_moved_files import forbid_run_folder_imports


def with_recorded_metrics(simulation: Simulation, text: str, place: Path | str) -> Simulation:
    """Return an experiment with the ``evaluation.metrics`` of a stored one.

    It stays as it is if one of its columns meant something else then, or if a stored metric cannot be built.

    Args:
        simulation: today's experiment.
        text: the stored one, as in experiment.yaml or sweep.yaml.
        place: its folder.
    """
    now = simulation.evaluation.metrics
    if not now and "\n  metrics: []\n" in text:  # saves parsing it
        return simulation
    with contextlib.suppress(ConfigError, TypeError, KeyError), forbid_run_folder_imports(place):
        recorded = config.read_yaml(text)["evaluation"].get("metrics", [])
        kept = [next((each for each in now if _is_same_metric(was, each)), was) for was in recorded]
        if list(map(id, kept)) != list(map(id, now)):
            begun = simulation.replaced({"evaluation.metrics": kept})
            added = {each.column for each in now if id(each) not in map(id, kept)}
            if added.isdisjoint(each.column for each in begun.evaluation.metrics):
                return begun
    return simulation


def _is_same_metric(recorded: Any, metric: Metric) -> bool:
    """Its code may have been edited, which is judged like other edits."""
    return recorded == config.to_plain(metric) or all(
        isinstance(change, CodeChange) for change in differences(recorded, metric)
    )
