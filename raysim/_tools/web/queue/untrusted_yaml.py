"""Read experiments sent by a browser. They may use raysim's parts, but no other code and no outside files.

Import paths and file paths are rejected where they are read (``forbid_user_imports``, ``enforce_path_rule``), before
anything is imported or opened. Fields that access outside resources but are not declared as paths are rejected here by
name.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

from raysim._core.files.check_folder_names import command
from raysim._core.plugin import ConfigError, Plugin
from raysim._tools.web.queue.error_lines import find_error_line
from raysim._tools.web.safe_paths import resolve_below_root

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

NAME = "run"  # default name of an experiment

_TERMINAL = f"start it in a terminal: {command('run', 'EXPERIMENT.yaml')}"
_CODE = (
    f"is code, which experiments from a browser cannot use. Save the experiment to a file, and {_TERMINAL}"
)
_BELOW = (
    "a path below the served folder, without .. and without links out of it (raysim run, in a terminal, accepts any "
    "path)"
)
_ELSEWHERE = {
    "HuggingFace.hub": "would be downloaded from the Hugging Face hub, from any author and of any size. Save it to the "
    "served folder with save_to_disk, and give that as folder",
    "Pretrained.hub": "would be downloaded from the Hugging Face hub. Save it to the served folder with "
    "save_pretrained, and give that as folder",
    "Placement.address": "is another machine, which experiments from a browser cannot use. Omit it",
    "Placement.links": "chooses where nodes listen, which experiments from a browser cannot do. Omit it",
}
"""Fields that access other machines, and what to do instead."""


@contextlib.contextmanager
def confine_to_folder(root: Path | None) -> Iterator[None]:
    """Within this context, experiments can import nothing, and their paths must stay below a folder.

    Args:
        root: the served folder, without symbolic links; None for a run elsewhere, which can use relative paths only.
    """
    from raysim._core.files.path_fields import enforce_path_rule
    from raysim._core.user_code.import_paths import forbid_user_imports

    with forbid_user_imports(_CODE), enforce_path_rule(functools.partial(_require_path_below_root, root)):
        yield


def read(text: str, root: Path | None) -> Simulation:
    """Return the experiment in a YAML text from a browser.

    Args:
        text: YAML.
        root: see ``confine_to_folder``.

    Raises:
        ConfigError: as for ``raysim run``; or the experiment needs code or files that it may not use.
        DataError: a file that it needs cannot be read.
    """
    from raysim._experiment import config
    from raysim._experiment.config.reading import SEVERAL
    from raysim._experiment.simulation import Simulation

    tree = config.read(text, [])
    for block, (kind, do, name) in SEVERAL.items():
        if block in tree:
            raise ConfigError(f"{block}: this is {kind}. {do} in a terminal: {command(name, 'FILE.yaml')}")
    if tree.get("loggers"):
        raise ConfigError(
            "loggers: they write outside the run's folder, which experiments from a browser may not do. Omit "
            f"them, or {_TERMINAL}"
        )
    with confine_to_folder(root):
        simulation = Simulation.from_yaml(text, name=NAME)
        _reject_outside_resources(simulation, root)
    if any(part.startswith(".") for part in simulation.name.split("/")):
        raise ConfigError(
            f"name: {simulation.name!r} begins with a dot, and the page does not show such folders. Remove the dot."
        )
    return simulation


def check(text: str, root: str | None = None) -> dict[str, Any]:
    """Check an experiment. Return the result as JSON values.

    Args:
        text: YAML.
        root: see ``confine_to_folder``.

    Returns:
        ``ok``. If it is true, also ``name``, ``summary``, and the ``cores`` and ``threads`` that the run needs (threads
        None: any number). Otherwise ``message``, and ``line``, the 1-based line of the mistake, or None.
    """
    from raysim._core.interfaces import DataError

    try:
        simulation = read(text, None if root is None else Path(root))
    except (ConfigError, DataError) as error:
        return {"ok": False, "message": str(error), "line": find_error_line(str(error), text)}
    placement = simulation.placement
    cores = placement.actors * placement.cpus_per_actor or placement.process_cpus
    return {
        "ok": True,
        "name": simulation.name,
        "summary": _summarise_experiment(simulation),
        "cores": max(1, cores),
        "threads": 1 if placement.actors else placement.threads,
    }


def accept(text: str, root: str) -> dict[str, Any]:
    """Check an experiment and, if it can run, make its folder: ``path`` in the result of ``check``."""
    from raysim._coordinator.run_folder.writer import create_numbered_run_folder

    if (Path(root) / "run.json").exists():
        raise ConfigError(
            f"{root} is a run's folder and cannot hold other runs. Serve the folder that contains it."
        )
    checked = check(text, root)
    if checked["ok"]:
        checked["path"] = create_numbered_run_folder(checked["name"], Path(root)).relative_to(root).as_posix()
    return checked


def _summarise_experiment(simulation: Simulation) -> str:
    """Return a summary such as "100 clients, 50 rounds, Averaging"."""
    clients = getattr(simulation.partition, "clients", None)
    numbers = {"client": clients if isinstance(clients, int) else None, "round": simulation.rounds}
    counted = [f"{n:,} {what}{'s' * (n != 1)}" for what, n in numbers.items() if n is not None]
    return ", ".join([*counted, type(simulation.rule).__name__])


# ---- paths ---


def _require_path_below_root(root: Path | None, path: str) -> str:
    """Return the path if it, and everything it matches as a pattern, is below the folder.

    Raises:
        ValueError: the path leaves the folder; the message describes the allowed paths.
    """
    from raysim._core.files.path_fields import matching_paths

    plain = PurePosixPath(path)
    if plain.parts.count("**") > 1:  # the number of matches would explode
        raise ValueError("a path with ** at most once")
    if "://" in path or path.startswith("~") or ".." in plain.parts:
        raise ValueError(_BELOW)
    if root is None:
        if plain.is_absolute():
            raise ValueError("a relative path: it is used where the experiment runs")
        return path
    try:
        place = _resolve_inside_root(root, plain)
        for match in matching_paths(place):
            _reject_escaping_symlinks(root, Path(_resolve_inside_root(root, PurePosixPath(match))))
    except (ConfigError, OSError):
        raise ValueError(_BELOW) from None
    return str(place)


def _resolve_inside_root(root: Path, path: PurePosixPath) -> Path:
    relative = path.relative_to(root) if path.is_relative_to(root) else path
    return Path(resolve_below_root(root, "" if relative == PurePosixPath() else str(relative)))


def _reject_escaping_symlinks(root: Path, place: Path) -> None:
    """Refuse a folder that contains, at any depth, a symbolic link out of the served one."""
    left, seen = [place], {place}
    while left:
        folder = left.pop()
        with os.scandir(folder) if folder.is_dir() else contextlib.nullcontext(()) as entries:
            for entry in entries:
                inner = (
                    _resolve_inside_root(root, PurePosixPath(entry.path))
                    if entry.is_symlink()
                    else Path(entry.path)
                )
                if entry.is_dir() and inner not in seen:
                    left.append(inner)
                    seen.add(inner)


def _reject_outside_resources(simulation: Simulation, root: Path | None) -> None:
    """Refuse fields that access outside resources but are not declared as paths."""
    for where, part in _walk_plugins(simulation, ""):
        for field in dataclasses.fields(part):  # type: ignore[arg-type]  # every plug-in is a dataclass
            name, value = f"{type(part).__name__}.{field.name}", getattr(part, field.name)
            if name in _ELSEWHERE and value not in (None, field.default):
                raise ConfigError(f"{where}: {name} {value!r} {_ELSEWHERE[name]}; or {_TERMINAL}")
            if name in ("ImageFolder.train", "ImageFolder.test") and isinstance(value, str):
                _require_folder(root, where, name, str(PurePosixPath(vars(part)["folder"], value)))


def _require_folder(root: Path | None, where: str, name: str, path: str) -> None:
    try:
        _require_path_below_root(root, path)
    except ValueError as error:
        raise ConfigError(f"{where}: {name} must be {error}, got {path!r}.") from None


def _walk_plugins(plugin: Plugin, where: str) -> Iterator[tuple[str, Plugin]]:
    """Yield a plug-in and all plug-ins in it with their dotted paths."""
    yield where or "experiment", plugin
    for name, value in vars(plugin).items():
        path = f"{where}.{name}" if where else name
        several = (
            {f"{path}[{i}]": v for i, v in enumerate(value)} if isinstance(value, tuple) else {path: value}
        )
        for place, part in several.items():
            if isinstance(part, Plugin):
                yield from _walk_plugins(part, place)
