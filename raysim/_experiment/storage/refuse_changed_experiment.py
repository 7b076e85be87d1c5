"""Reads the experiment of a stored run, and refuses one that differs from what the run began with.

The placement, the name, the loggers and the frequency of checkpoints may change. So may the backend and the
block once a checkpoint records them, and the rounds and stop rules if the user asks for that.
"""

from __future__ import annotations

import json
import warnings
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from torch import nn

from raysim._core.files.check_folder_names import command
from raysim._core.plugin import ConfigError, DataError, shown
from raysim._core.user_code.record_comparison import compare_fingerprints_only
from raysim._core.user_code.yaml_code_header import python_only_components
from raysim._core.warning_categories import MissingExperimentWarning, ReproducibilityWarning, ResultWarning
from raysim._experiment.config.diff_experiments import CodeChange
from raysim._experiment.migrations.code_digests import has_unknown_digests
from raysim._experiment.simulation import Simulation
from raysim._experiment.stop_rules import Stop, written as plain_rules
from raysim._experiment.storage import checkpoint, frozen_weights, provenance, read_run_folder
from raysim._experiment.storage.effects_of_field_changes import NO_NUMBER, Effect, top_level_field
from raysim._experiment.storage.find_moved_files import forbid_run_folder_imports
from raysim._experiment.storage.manifest import Origin
from raysim._experiment.storage.renamed_code import find_renaming
from raysim._experiment.storage.result_matching import ExperimentRecord, ManifestRecord


def experiment(place: Path | str, simulation: Simulation | None, ignore: Effect = NO_NUMBER) -> Simulation:
    """Return the experiment that a run continues with.

    Args:
        place: the run's folder.
        simulation: the experiment that the user gave; None for that in the folder.
        ignore: further effects of what may differ.

    Returns:
        The experiment. If none was given, it has the rounds and stop rules that the run was last started with.

    Raises:
        ConfigError: it is not the one that the run began with, or is incomplete and none was given.
    """
    text = read_run_folder.read_experiment(place)
    stored = parse_stored_experiment(text, place)
    wanted = stored if simulation is None else provenance.with_settings_of_run(simulation, text, place)
    if wanted is None:
        raise ConfigError(
            f"{place}/experiment.yaml is not complete ({python_only_components(text)} exists in Python only). "
            "Resume it from Python: raysim.resume(folder, simulation)."
        )
    began = read_run_start_record(place)
    if began is None:
        if stored is not None:
            _require_unchanged_experiment(
                place,
                provenance.experiment_to_plain_data(stored),
                wanted,
                ignore,
                backend=True,
                digested=False,
            )
        return wanted
    _require_unchanged_experiment(place, began.origin["experiment"], wanted, ignore, backend=began.backend)
    if simulation is None:
        return _with_latest_stop_settings(place, began, wanted)
    reached = checkpoint.last_round(place) or 0
    if wanted.rounds < reached:
        raise ConfigError(
            f"The run in {place} has already completed {reached} rounds; use rounds={reached} or more."
        )
    return wanted


@compare_fingerprints_only()  # stored results stay true, so their reader need not have the run's environment
def recorded_simulation(
    place: Path | str, simulation: Simulation | None, network: nn.Module | None
) -> Simulation | None:
    """Return the experiment of a run that is read back; None if parts of it exist in Python only.

    If experiment.yaml or the code that it names is gone or has changed, that is a warning, and None too.

    Args:
        place: the run's folder.
        simulation: the experiment, if the user gave it.
        network: the run's network, if the user gave it.

    Raises:
        ConfigError: what the user gave is not the run's.
    """
    if network is not None:
        _require_same_architecture(place, network)
    began = read_run_start_record(place)
    ignore = Effect.CODE if began and has_unknown_digests(began.origin) else NO_NUMBER
    if simulation is not None:
        text = read_run_folder.read_experiment(place)
        simulation = provenance.with_settings_of_run(simulation, text, place)
        require_same_experiment(text, simulation, place, ignore=Effect.END | ignore)
        require_unchanged(place, simulation, end=False, ignore=ignore)
        if Effect.CODE in ignore:
            _warn_of_unknown_code(place, simulation)
        return simulation
    try:
        with forbid_run_folder_imports(place):
            recorded = parse_stored_experiment(read_run_folder.read_experiment(place), place)
        if recorded is not None:
            require_unchanged(place, recorded, ignore=ignore)
    except (ConfigError, DataError) as error:
        warnings.warn(
            f"The result is read without its experiment. {error}", MissingExperimentWarning, stacklevel=3
        )
        return None
    if recorded is not None and Effect.CODE in ignore:
        _warn_of_unknown_code(place, recorded)
    return recorded


def _warn_of_unknown_code(place: Path | str, simulation: Simulation) -> None:
    if changes := find_code_changes(place, simulation):
        warnings.warn(
            f"Since an earlier release began {place}, {CodeChange.describe(changes, is_certain=False)}. The stored "
            "results are shown as they are, and the model is built by today's code.",
            ReproducibilityWarning,
            stacklevel=4,
        )


def parse_stored_experiment(text: str, place: Path | str) -> Simulation | None:
    """Parse experiment.yaml; return None if parts of the experiment exist in Python only."""
    return None if python_only_components(text) else provenance.parse_experiment(text, place)


def require_same_experiment(
    text: str, simulation: Simulation, place: Any, ignore: Effect = NO_NUMBER
) -> None:
    """Refuse an experiment that differs from the one in experiment.yaml.

    Args:
        text: a run's experiment.yaml.
        simulation: the experiment.
        place: the run's folder.
        ignore: effects of fields that may differ, besides those that change no number.

    Raises:
        ConfigError: the fields that differ.
    """
    began = read_run_start_record(place)
    record = ExperimentRecord.from_yaml(
        in_todays_names(text, began, simulation), place, digested=began is not None
    )
    changes = record.differences(simulation, NO_NUMBER | ignore)
    if changes:
        fields = ", ".join(dict.fromkeys(top_level_field(change.path) for change in changes))
        raise ConfigError(
            f"{place} holds a run of another experiment: {fields} changed since ({changes[0]})."
        )


def find_code_changes(place: Path | str, simulation: Simulation) -> list[CodeChange]:
    """Return how the user's code differs from its record in a run's experiment.yaml and manifests."""
    began = read_run_start_record(place)
    text = in_todays_names(read_run_folder.read_experiment(place), began, simulation)
    changes = ExperimentRecord.from_yaml(text, place).code_changes(simulation)
    return changes + (
        _read_manifest_record(began.origin["experiment"], simulation).code_changes(simulation)
        if began
        else []
    )


def in_todays_names(text: str, began: RunStartRecord | None, simulation: Simulation) -> str:
    """Return a run's experiment.yaml with the names that the user's classes and functions have now."""
    return find_renaming([text, json.dumps(began and began.origin["experiment"])], [simulation]).translate(
        text
    )


def _read_manifest_record(
    then: dict[str, Any], simulation: Simulation, digested: bool = True
) -> ManifestRecord:
    text = json.dumps(then)
    return ManifestRecord(json.loads(find_renaming([text], [simulation]).translate(text)), digested=digested)


def require_unchanged(
    place: Path | str, simulation: Simulation, *, end: bool = True, ignore: Effect = NO_NUMBER
) -> None:
    """Refuse an experiment that differs from the one in a run's manifests.

    Args:
        place: the run's folder.
        simulation: the experiment in the folder, or one that the user gave.
        end: whether its rounds and stop rules count too.
        ignore: further effects of what may differ.

    Raises:
        ConfigError: the field that differs, and both values.
    """
    began = read_run_start_record(place)
    if began is not None:
        _require_unchanged_experiment(
            place, began.origin["experiment"], simulation, ignore, backend=began.backend
        )
        if end:
            _with_latest_stop_settings(place, began, simulation)


@dataclass(frozen=True)
class RunStartRecord:
    """The start of a run according to its manifests.

    Args:
        origin: what the run began with.
        ends: rounds and stop rules that it began with and was resumed with, the last ones first.
        backend: whether the backend must stay, as there is no checkpoint that records it.
    """

    origin: Origin
    ends: list[tuple[int, list[dict[str, Any]] | None]]
    backend: bool


def read_run_start_record(place: Path | str) -> RunStartRecord | None:
    """Return what a run began with, from its manifests; None if the release that began it did not record that."""
    status, newest = (
        read_run_folder.read_status_or_start(place),
        next(checkpoint.iter_checkpoint_manifests(place), None),
    )
    known = [facts for facts in (status, newest or {}) if facts]
    recorded = next((facts["origin"] for facts in known if "origin" in facts), None)
    if recorded is None:
        return None
    first = recorded["experiment"]
    ends = [(facts["rounds"], facts.get("stop")) for facts in known if "rounds" in facts]
    return RunStartRecord(recorded, [*ends, (first["rounds"], first.get("stop", []))], newest is None)


def _with_latest_stop_settings(place: Path | str, began: RunStartRecord, stored: Simulation) -> Simulation:
    """Return the experiment in the folder, with the rounds and stop rules that the run was last started with."""
    (last, rules), (first, first_rules) = began.ends[0], began.ends[-1]
    if stored.rounds not in [rounds for rounds, _ in began.ends]:
        raise ConfigError(
            f"The run in {place} was made with another number of rounds: rounds was {first}, and is {stored.rounds} in "
            "experiment.yaml now. Change that back there. For more rounds: "
            f"{command('resume', place, f'rounds={max(stored.rounds, last + 1)}')}"
        )
    stored_rules = plain_rules(stored.stop)
    if stored_rules not in [rules for _, rules in began.ends]:
        raise ConfigError(
            f"The run in {place} was made with other stop rules: stop was {shown(first_rules)}, and is "
            f"{shown(stored_rules)} in experiment.yaml now. Change that back there. To end the run by others: "
            f"{command('resume', place, 'stop=[...]')}"
        )
    # Plain rules lack their class, which may be a user's.
    rule = lambda plain: stored.stop[stored_rules.index(plain)] if plain in stored_rules else Stop(**plain)
    return stored.replaced(rounds=last, stop=stored.stop if rules is None else list(map(rule, rules)))


def _require_unchanged_experiment(
    place: Path | str,
    then: dict[str, Any],
    simulation: Simulation,
    ignore: Effect,
    *,
    backend: bool,
    digested: bool = True,
) -> None:
    """Raise ConfigError with the first field that differs, and both values; ``backend`` as in ``RunStartRecord``."""
    ignore |= Effect.END if backend else Effect.END | Effect.ROUNDING
    if changes := _read_manifest_record(then, simulation, digested).differences(
        simulation, NO_NUMBER | ignore
    ):
        part = top_level_field(changes[0].path)
        other = "other" if part.endswith("s") and part != "loss" else "another"
        raise ConfigError(
            f"The run in {place} was made with {other} {part}: {changes[0]}. Change that back (in "
            f"{place}/experiment.yaml, if it was edited there), or start a new run."
        )


def _require_same_architecture(place: Path | str, network: nn.Module) -> None:
    """Refuse a network that differs from the one that a run trained, other than by its weights."""
    began = read_run_start_record(place)
    if began is not None and not provenance.is_same_network(began.origin, network):
        raise ConfigError(
            f"The run in {place} trained another network than this {type(network).__name__}: layers, their settings, "
            "or names and shapes of parameters differ. Build it as it was built for the run."
        )
    frozen = [name for name, p in network.named_parameters() if not p.requires_grad]
    if frozen and frozen_weights.FrozenWeights.read(place) is None:
        warnings.warn(
            f"{len(frozen)} parameters were frozen in the run ({frozen[0]!r} first). Their values are taken from the "
            "given network.",
            ResultWarning,
            stacklevel=3,
        )
