"""Warns of finished runs that earlier releases got wrong, and that a study or a sweep only reads."""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Iterable
from typing import TYPE_CHECKING

from raysim._coordinator.legacy.corrections import format_4_bugs
from raysim._coordinator.legacy.format_4_training_bugs import bugs_known_from_config, early_stopping_bugs
from raysim._coordinator.legacy.format_6_client_bugs import load_data_as_format_6
from raysim._coordinator.legacy.format_7_user_component_bugs import format_7_bugs
from raysim._coordinator.measuring.guessed_loss_check import is_loss_guessed
from raysim._coordinator.prepare import prepare
from raysim._core.interfaces import DataError
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import ReproducibilityWarning
from raysim._exchange.channel.transform_base_classes import Privacy

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

LAST_FAULTY = 4
"""The last format whose runs ``warn_of_buggy_reused_runs`` is for."""


def has_known_bugs_in_format(format: int) -> bool:
    """Return whether ``warn_of_buggy_reused_runs`` must look at a finished run of this format."""
    return format <= LAST_FAULTY


def is_format_without_adjustments(format: int) -> bool:
    """Return whether studies, sweeps and regimes of this format left noise, schedules and stop rules as written."""
    return format <= 6


def is_up_to_release_7(format: int) -> bool:
    """Return whether studies of this format let conditions erase variants, and had one seed by default."""
    return format <= 7


def warn_of_buggy_reused_runs(where: str, simulations: Iterable[Simulation]) -> None:
    """Warn of the first wrong run among these; ``where`` names the study or sweep."""
    _warn_of_legacy_bugs(where, next(filter(None, map(_list_legacy_bugs, simulations)), []))


def warn_of_changed_clients(where: str, simulation: Simulation) -> None:
    """Warn if new runs of an experiment get other clients than those of the releases up to format 6."""
    if found := load_data_as_format_6(simulation):
        _warn_of_legacy_bugs(where, [found[1]])


def warn_of_user_component_bugs(where: str, runs: Iterable[tuple[int | None, Simulation]]) -> None:
    """Warn of the first run, given with its format, whose custom parts went wrong whatever its network."""
    faults = (
        list(format_7_bugs(sim, has_statistics=False)) for format, sim in runs if format and format <= 7
    )
    _warn_of_legacy_bugs(where, next(filter(None, faults), []))


def _warn_of_legacy_bugs(where: str, faults: list[str]) -> None:
    if faults:
        warnings.warn(
            f"{where} reuses runs of an earlier release of raysim, in which {'; and '.join(faults)}. Compute them "
            "again with --fresh (in Python: fresh=True).",
            ReproducibilityWarning,
            stacklevel=2,
        )


def _list_legacy_bugs(simulation: Simulation) -> list[str]:
    """Data are loaded only for a private run or a guessed loss, and may be elsewhere."""
    private = simulation.local.privacy or any(isinstance(part, Privacy) for part in simulation.uplink)
    if private or is_loss_guessed(simulation):
        with contextlib.suppress(ConfigError, DataError), warnings.catch_warnings():
            warnings.simplefilter("ignore")  # they were shown before the run
            return list(format_4_bugs(prepare(simulation)))
    return [*early_stopping_bugs(simulation), *bugs_known_from_config(simulation)]
