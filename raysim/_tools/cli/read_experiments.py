"""Read experiments and studies for several commands."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation
    from raysim.tuning import Study

REFUSED, FAILED, DIVERGED, STOPPED = 2, 1, 3, 130
"""Exit codes: invalid experiment, error in client code, non-finite loss, Ctrl-C."""


def read(
    path: Path, overrides: list[str] | None = None, *, here: bool = True, code: Path | None = None
) -> Simulation:
    """Return the experiment in a file; arguments as for ``read_file``."""
    from raysim._experiment.experiment_file import read_file

    return read_file(path, overrides or [], here=here, code=code)


def read_study(
    path: Path, overrides: list[str] | None = None, seeds: int | None = None, code: Path | None = None
) -> Study:
    """Return the study in a file; arguments as for ``read`` and ``Study.from_yaml``."""
    from raysim._core.user_code.import_paths import search_modules_in
    from raysim.tuning import Study

    with search_modules_in(*([code] if code else []), expand_home(path).parent):
        return Study.from_yaml(text(path), overrides, path.stem, seeds)


def text(path: Path) -> str:
    """Return the text of an experiment file."""
    from raysim._experiment.config.yaml_text import read_text

    return read_text(expand_home(path), "The experiment")


def expand_home(path: Path) -> Path:
    """Expand ``~``, which shells do not do in ``--out=~/figure.png``."""
    from raysim._core.files import check_folder_names

    return check_folder_names.expand_user_path(path)


def config_error(text: str) -> Exception:
    """Return an error for the command to raise; importing it late keeps ``--help`` fast."""
    from raysim._core.plugin import ConfigError

    return ConfigError(text)
