"""Builds one component of a stored experiment, even if others need arrays or user code that are unavailable."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from raysim._core.interfaces import Data, Model
from raysim._core.plugin import ConfigError, Plugin
from raysim._core.user_code.yaml_code_header import python_only_components
from raysim._exchange.rule import Rule
from raysim._experiment import config
from raysim._experiment.storage import provenance, read_run_folder, refuse_changed_experiment, result_matching
from raysim._experiment.storage.find_moved_files import read_with_moved_code, with_moved_paths

_FRAMES = {"data.path.frame": ("path", "rows.csv"), "data.test.frame": ("test", 0.2)}
"""Stand-ins for a table's DataFrames. New rows are encoded by its other fields and its notes."""


@dataclass(frozen=True)
class _Parts(Plugin):
    data: Data | None = None
    model: Model | None = None
    rule: Rule | None = None
    seed: int = 0


def load_stored_component(place: Path | str, name: str) -> Any:
    """Return the "data", "model", "rule" or "seed" of the run in a folder. Such data may not be loadable.

    Raises:
        ConfigError: the part exists in Python only, cannot be built here, or is not what the run began with.
    """
    text = read_run_folder.read_experiment(place)
    tree = config.read_yaml(text, "experiment.yaml")
    hidden = [field for field in python_only_components(text).split(", ") if re.match(rf"{name}\b", field)]
    began = refuse_changed_experiment.read_run_start_record(place)
    recorded = None if began is None else began.origin["experiment"].get(name)
    # An incomplete file names a user's class without its module.
    unnamed = bool(python_only_components(text)) and provenance.has_user_code(recorded) and not hidden
    if not isinstance(tree, dict) or name not in tree or unnamed or set(hidden) - _FRAMES.keys():
        raise ConfigError(f"The {name} of the run in {place} exists in Python only.")
    stand_ins = dict(_FRAMES[field] for field in hidden)
    fields = tree[name] | stand_ins if stand_ins else tree[name]

    build_part = lambda _: config.build(_Parts, {name: fields}, "experiment", named=False)
    part = getattr(with_moved_paths(read_with_moved_code(build_part, text, place), place), name)
    if isinstance(recorded, dict):
        recorded = {field: value for field, value in recorded.items() if field not in stand_ins}
    if recorded is not None and not result_matching.is_same_component(recorded, part, name):
        raise ConfigError(f"The {name} of the run in {place} has changed since the run.")
    return part
