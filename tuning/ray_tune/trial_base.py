"""The context that the trials in a process share, and helpers that read a trial's config."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from raysim._actors.cluster.driver_file_transfer import DriverNodeHandle
from raysim._coordinator.preparation.preparation_cache import PreparationCache
from raysim._core.placement import Placement
from raysim._experiment.simulation import Simulation
from raysim._jobs.hardware_description import Hardware

if TYPE_CHECKING:
    from ..sweeps.definition import SweepDefinition
    from ..sweeps.rounds_within_budget import RunLengths

NOT_VALUES = ("trial", "seeds", "stack", "stack_values")
Units = list[dict[str, Any]]
"""The points of some trials; see ``SweepTrial``."""


@dataclass(frozen=True)
class TrialContext:
    """What the trials in a process share.

    Args:
        definition: the sweep.
        hardware: what its runs train on.
        driver: the node with the sweep's folder and the data.
        reuse: the data and networks of the last runs.
        lengths: the rounds that runs have within a budget.
    """

    definition: SweepDefinition
    hardware: Hardware
    driver: DriverNodeHandle
    reuse: PreparationCache
    lengths: RunLengths

    def simulation(self, values: dict[str, Any], seed: int) -> Simulation:
        """Return the experiment of a run."""
        with (
            self.driver.read_data_on_driver()
        ):  # a pilot run must not wait for resources that this trial holds
            experiment = self.lengths.planned_run(values, seed, Placement())
        return self.hardware.with_device_applied(experiment)


def hyperparameter_values(point: dict[str, Any]) -> dict[str, Any]:
    """Return the coded values of a trial's configuration."""
    return {path: value for path, value in point.items() if path not in NOT_VALUES}


def vectorised_config_indices(point: dict[str, Any]) -> list[int]:
    """Return the numbers of the configurations in a stack; [] if the trial is none."""
    return [int(number) for number in point["stack"].split(",")] if "stack" in point else []


def vectorised_config_values(point: dict[str, Any], definition: SweepDefinition) -> dict[int, dict[str, Any]]:
    """Return the coded values of the configurations in a stack, by their numbers."""
    if "stack_values" in point:
        return dict(zip(vectorised_config_indices(point), json.loads(point["stack_values"]), strict=True))
    return {number: definition.initial_points[number] for number in vectorised_config_indices(point)}


def stable_trial_id(point: dict[str, Any]) -> str:
    """Return a trial's identity, which is stable across restarts."""
    trial = point.get("trial", -1)
    return f"{trial}/{point['seeds']}" if trial >= 0 else json.dumps(hyperparameter_values(point))
