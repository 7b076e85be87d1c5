"""Reads an experiment from its file, with the user's code and data that lie beside it."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from raysim._core.files.check_folder_names import command, expand_user_path
from raysim._core.files.path_fields import resolve_paths_in_folder
from raysim._core.plugin import ConfigError
from raysim._core.user_code.find_moved_code import candidate_code_folders
from raysim._core.user_code.import_paths import search_modules_in
from raysim._core.user_code.yaml_code_header import strip_code_folders
from raysim._experiment.config.dotted_paths import override
from raysim._experiment.config.reading import SEVERAL, build_experiment, read
from raysim._experiment.config.yaml_text import read_text
from raysim._experiment.simulation import Simulation


def read_file(
    path: Path, overrides: Sequence[str] = (), *, here: bool = True, code: Path | None = None
) -> Simulation:
    """Return the experiment in a file, named after the file unless it has a name.

    Args:
        path: the file.
        overrides: changes as ``dotted.path=value``.
        here: the experiment runs on this machine, so that relative paths may lead to files beside its own.
        code: a folder to import the user's modules from, before the file's folder.

    Raises:
        ConfigError: the file cannot be read, or holds several experiments.
    """
    text, folder = read_text(expand_user_path(path), "The experiment"), expand_user_path(path).parent
    tree = read(text)
    for block, (kind, advice, name) in SEVERAL.items():
        if block in tree:
            raise ConfigError(f"{path} is {kind}. {advice} with: {command(name, path)}")
    override(tree, overrides)
    with search_modules_in(*([code] if code else []), folder, *candidate_code_folders(text, folder)):
        simulation = build_experiment(Simulation, strip_code_folders(text), tree, path.stem)
    return resolve_paths_in_folder(simulation, folder) if here else simulation
