"""Import the user's code by its path: ``package.module:Thing``, or ``./file.py:Thing``.

Modules are searched beside the experiment's file, then in the current folder, then on ``sys.path``.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import re
import sys
import sysconfig
import traceback
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from importlib.machinery import PathFinder
from pathlib import Path
from types import ModuleType
from typing import Any

from raysim._core.machine import flush_open_files
from raysim._core.plugin import ConfigError, shown
from raysim._core.warning_categories import ReproducibilityWarning

_FOLDERS: ContextVar[tuple[Path, ...]] = ContextVar("folders", default=())
_REFUSAL: ContextVar[str] = ContextVar("refusal", default="")
_BARRED: ContextVar[Path | None] = ContextVar("barred", default=None)
_PATH = re.compile(r"(?:[^:]*\.py|[^\W\d]\w*(?:\.[^\W\d]\w*)*):[^\W\d]\w*(?:\.[^\W\d]\w*)*")
_LINES = 12  # of a traceback, from its end

added: list[str] = []
"""Folders that were added to ``sys.path``; other processes of the run need them too."""

_IMPORTED: dict[str, tuple[Any, int]] = {}
"""For each module its spec when it was loaded, and the time its file was written before."""


def is_command() -> bool:
    """Return whether raysim's command is the whole program. Then no caller reads the variables that runs change."""
    main = getattr(sys.modules["__main__"], "__file__", None) or ""
    return Path(main).name == "raysim" or Path(main).parts[-2:] == ("raysim", "__main__.py")


def is_import_path(text: Any) -> bool:
    """Return whether a text has the form of an import path."""
    return isinstance(text, str) and _PATH.fullmatch(text) is not None


@contextlib.contextmanager
def search_modules_in(*folders: str | Path) -> Iterator[None]:
    """Search modules in these folders first, inside a ``with`` block that reads an experiment."""
    token = _FOLDERS.set((*(Path(folder).absolute() for folder in folders), *_FOLDERS.get()))
    try:
        yield
    finally:
        _FOLDERS.reset(token)


def module_search_folders() -> tuple[Path, ...]:
    """Return the folders of ``search_modules_in``, the innermost first."""
    return _FOLDERS.get()


@contextlib.contextmanager
def forbid_user_imports(reason: str) -> Iterator[None]:
    """Refuse every import path, inside a ``with`` block that reads an experiment from an untrusted source.

    Args:
        reason: follows the import path in the error message, such as "is code, which needs a terminal. Use ...".
    """
    token = _REFUSAL.set(reason)
    try:
        yield
    finally:
        _REFUSAL.reset(token)


@contextlib.contextmanager
def forbid_imports_from(folder: Path | None) -> Iterator[None]:
    """Refuse modules in or below a folder, inside a ``with`` block that only opens its results."""
    token = _BARRED.set(folder and folder.resolve())
    try:
        yield
    finally:
        _BARRED.reset(token)


def snapshot_user_imports() -> Callable[[], None]:
    """Return a function that forgets the user's modules and folders that are imported from now on."""
    modules = set(sys.modules)
    paths = [(each, list(each)) for each in (sys.path, added)]

    def forget() -> None:
        is_in_file = lambda name: any(hasattr(sys.modules[name], mark) for mark in ("__file__", "__path__"))
        for name in [name for name in sys.modules.keys() - modules if is_own(name) and is_in_file(name)]:
            del sys.modules[name]
        new = set(added) - set(paths[1][1])
        for folders, before in paths:
            folders[:] = [folder for folder in folders if folder in before or folder not in new]

    return forget


def import_by_path(path: str, where: str) -> Any:
    """Return the function or class at an import path.

    Args:
        path: the import path.
        where: its field, for messages.

    Raises:
        ConfigError: the module or the name does not exist, the module raises, or imports are refused here.
    """
    if reason := _REFUSAL.get():
        raise ConfigError(f"{where}: {shown(path)} {reason}")
    place, _, name = path.rpartition(":")
    module = (
        _add_file_to_sys_path(place, where)
        if place.endswith(".py")
        else _add_module_to_sys_path(place, where)
    )
    if is_command():
        flush_open_files.register_flush_at_exit()
    thing: Any = _import_or_explain(module, where)
    _warn_if_edited_after_import(thing)
    for part in name.split("."):
        if not hasattr(thing, part):
            raise ConfigError(f"{where}: there is no {name} in {_file(sys.modules[module])}.")
        thing = getattr(thing, part)
    return thing


def import_path_of(thing: Any) -> str | None:
    """Return the import path of a function or class, or None if other processes cannot import it."""
    module, name = getattr(thing, "__module__", None), getattr(thing, "__qualname__", None)
    if not isinstance(module, str) or not isinstance(name, str) or module == "__main__" or "<" in name:
        return None
    target: Any = sys.modules.get(module)
    if getattr(target, "__spec__", None) is None:  # made by a program
        return None
    for part in name.split("."):
        target = getattr(target, part, None)
    return f"{module}:{name}" if target is thing else None


@functools.cache
def is_own(module: str | None) -> bool:
    """Return whether a module is the user's own, and so may be edited between two runs."""
    root = (module or "builtins").partition(".")[0]
    if root == "__main__":
        return True
    if root in sys.stdlib_module_names or root == "raysim":
        return False
    package = sys.modules.get(root)
    file = getattr(package, "__file__", None) or next(iter(getattr(package, "__path__", ())), None)
    if file is None:  # typed in, or made by a program
        return True
    return _is_outside_site_packages(file)


@functools.cache
def is_user_file(file: str) -> bool:
    """Return whether code from a file, or from a cell of a notebook, is the user's own."""
    if file.startswith("<"):
        return file.startswith(("<ipython", "<stdin", "<python"))
    ours = Path(__file__).resolve().parents[2]
    is_ours = not {ours, ours.with_name("tuning")}.isdisjoint(Path(file).resolve().parents)
    return file.endswith(".py") and not is_ours and _is_outside_site_packages(file)


def _is_outside_site_packages(file: str) -> bool:
    installed = {Path(sysconfig.get_path(name)).resolve() for name in ("purelib", "platlib", "stdlib")}
    place = Path(file).resolve()
    return installed.isdisjoint(place.parents) and not {"site-packages", "dist-packages"} & set(place.parts)


def import_folder_of(thing: Any) -> str | None:
    """Return the folder that a function's or class's module is imported from, or None for installed packages."""
    name = thing.__module__
    file = getattr(sys.modules.get(name), "__file__", None)
    if file is None or not is_own(name):
        return None
    place = Path(file).absolute()
    levels = name.count(".") + (place.name == "__init__.py")
    return str(place.parents[levels])


def prepend_to_sys_path(folders: Iterable[str]) -> None:
    """Put folders at the front of ``sys.path``."""
    for folder in folders:
        if folder not in sys.path:
            sys.path.insert(0, folder)
            importlib.invalidate_caches()
        if folder not in added:
            added.append(folder)


def _add_file_to_sys_path(text: str, where: str) -> str:
    """Return the module name of a file, and add its folder, or its package's, to ``sys.path``."""
    path = Path(text).expanduser()
    places = [folder / path for folder in (*_FOLDERS.get(), Path.cwd())]
    file = next((place.resolve() for place in places if place.is_file()), None)
    if file is None:
        looked = " or ".join(dict.fromkeys(str(place.parent) for place in places))
        raise ConfigError(f"{where}: there is no file {path.name} in {looked}.")
    folder, names = file.parent, [file.stem]
    while (folder / "__init__.py").exists():
        folder, names = folder.parent, [folder.name, *names]
    _add_sys_path_unless_shadowed(folder, ".".join(names))
    return ".".join(names)


def _add_module_to_sys_path(module: str, where: str) -> str:
    """Return the module name, and add the user's folder that has the module to ``sys.path``."""
    for folder in (*_FOLDERS.get(), Path.cwd()):
        if _folder_has_module(folder, module):
            _add_sys_path_unless_shadowed(folder, module)
            return module
    if module.partition(".")[0] in sys.stdlib_module_names:
        raise ConfigError(
            f"{where}: {module} belongs to Python's standard library, which has no components of experiments."
        )
    return module


def _folder_has_module(folder: Path, module: str) -> bool:
    """Return whether a folder has a module, without importing it."""
    places: Any = [str(folder)]
    name, spec = "", None
    for part in module.split("."):
        name = f"{name}.{part}" if name else part
        spec = None if places is None else PathFinder.find_spec(name, list(places))
        if spec is None:
            return False
        places = spec.submodule_search_locations
    return spec is not None and spec.origin is not None


def _add_sys_path_unless_shadowed(folder: Path, module: str) -> None:
    """Add a folder to ``sys.path``, unless another module of that name is loaded, which Python would use instead."""
    barred = _BARRED.get()
    if (
        barred
        and module not in sys.modules
        and folder.joinpath(*module.split(".")).resolve().is_relative_to(barred)
    ):
        raise ConfigError(
            f"The module {module} lies among the results in {barred}. Opening results runs no code of theirs."
        )
    root = module.partition(".")[0]
    loaded = sys.modules.get(root)
    if loaded is not None:
        file = getattr(loaded, "__file__", None)
        places = [Path(file).parent] if file else [Path(place) for place in getattr(loaded, "__path__", ())]
        homes = [place.parent if hasattr(loaded, "__path__") else place for place in places]
        if folder.resolve() not in [home.resolve() for home in homes]:
            raise ConfigError(
                f"There are two modules called {root}: one in {folder}, and {_file(loaded)}, which this process has "
                "already imported. Rename yours, or use a new process."
            )
    prepend_to_sys_path([str(folder)])


def _import_or_explain(module: str, where: str) -> Any:
    try:
        return importlib.import_module(module)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module}.".startswith(f"{error.name}."):
            raise _import_error(module, where, error) from error
        folders = ", ".join(map(str, dict.fromkeys((*_FOLDERS.get(), Path.cwd()))))
        raise ConfigError(
            f"{where}: there is no module {error.name}, neither installed nor in {folders}. Put it beside the "
            "experiment's file, or add its folder to PYTHONPATH."
        ) from None
    except (Exception, SystemExit) as error:  # the user's code may raise anything
        raise _import_error(module, where, error) from error


def _warn_if_edited_after_import(module: ModuleType) -> None:
    """Warn if a file was edited after its import, as happens in notebooks: Python keeps running the old code."""
    file = getattr(module, "__file__", None)
    if file is None or not is_own(module.__name__) or not Path(file).exists():
        return
    written = Path(file).stat().st_mtime_ns
    loaded, before = _IMPORTED.get(module.__name__, (None, 0))
    if loaded is not module.__spec__:  # also if it was loaded again
        _IMPORTED[module.__name__] = module.__spec__, written
    elif written != before:
        warnings.warn(
            f"{file} was edited after this process imported it, and the old code still runs. Restart the process or "
            "the notebook's kernel to use the new code.",
            ReproducibilityWarning,
            stacklevel=2,
        )


def _import_error(module: str, where: str, error: BaseException) -> ConfigError:
    """Return an error from the user's module, with the part of the traceback inside it."""
    frames = traceback.extract_tb(error.__traceback__)
    first = next((i for i, f in enumerate(frames) if i and "importlib" not in f.filename), len(frames))
    lines = traceback.format_list(frames[first:]) + traceback.format_exception_only(type(error), error)
    text = "".join(lines).rstrip().splitlines()[-_LINES:]
    return ConfigError(f"{where}: the module {module} cannot be imported:\n" + "\n".join(text))


def _file(module: Any) -> str:
    return getattr(module, "__file__", None) or shown(module)
