"""Lets adaptive searches begun by a release up to format 9 keep their tuned fields and their choice of the winner."""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Iterable
from pathlib import Path

from raysim._core.plugin import ConfigError
from raysim._core.traits import get_component_trait
from raysim._experiment import config
from raysim._experiment.simulation import Simulation
from raysim.rules import MimeLite, PFedMe, Scaffold

from ..storage.run_records import Run
from ..storage.sweep_folder import Folder
from ..sweeps.definition import SweepDefinition
from ..sweeps.sweep_config import config_with_spaces

_SERVER_RATES = {Scaffold: "rule.server_lr", MimeLite: "rule.lr", PFedMe: "rule.beta"}


def is_legacy_search(runs: Iterable[Run]) -> bool:
    """Return whether a release up to 0.7 made one of these runs."""
    return any(run.format <= 7 and run.status != "failed" for run in runs)


def is_from_before_looks(runs: Iterable[Run]) -> bool:
    """Return whether a release up to 0.9 made one of these runs. Such a search ends with its stored stages."""
    return any(run.format <= 9 and run.status != "failed" for run in runs)


def is_newly_tunable_field(experiment: Simulation, path: str) -> bool:
    """Return whether a field is a server's learning rate that its rule did not declare up to release 0.7."""
    declared = get_component_trait(experiment.rule, "tuned_fields")
    return any(
        declared is get_component_trait(rule(), "tuned_fields") and f"{path}.".startswith(f"{rate}.")
        for rule, rate in _SERVER_RATES.items()
    )


def with_legacy_fields(definition: SweepDefinition, place: Path | str) -> SweepDefinition:
    """Return a sweep without the fields that were not declared yet when it began in a folder."""
    later = {path for path in definition.declared if is_newly_tunable_field(definition.base, path)}
    stored = Folder(place)
    with contextlib.suppress(ConfigError, KeyError, TypeError), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # damage is reported when the sweep is read
        if later and stored.exists and is_legacy_search(stored.runs()):
            later -= set(config.read_yaml(stored.text())["sweep"]["over"])
            kept = {
                path: space.as_mapping() for path, space in definition.spaces.items() if path not in later
            }
            block = config_with_spaces(definition.block, kept)
            return SweepDefinition(definition.base, block, definition.name, may_vary_nothing=True)
    return definition
