"""Finds and imports the user's own modules."""

from __future__ import annotations

import contextlib
import importlib
import importlib.util
import itertools
import os
import pkgutil
import sys
from collections.abc import Mapping
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Any, TypeGuard

from raysim._core.user_code.import_paths import is_own, is_user_file

MOST_NEIGHBOURS = 500  # files beside a module that computes the names of its imports
_FAILED: set[tuple[str, int]] = set()  # files that cannot be imported, each with the time of its last change


def is_user_module(value: Any) -> TypeGuard[ModuleType]:
    """Return whether a value is a module of the user's."""
    return issubclass(type(value), ModuleType) and is_own(
        value.__name__
    )  # isinstance would run a proxy's code


def find_user_module_spec(name: str) -> ModuleSpec | None:
    """Find a module or package of the user's without importing anything."""
    package, _, last = name.rpartition(".")
    if name in sys.modules:
        spec = getattr(sys.modules[name], "__spec__", None)
    elif package:
        places = getattr(find_user_module_spec(package), "submodule_search_locations", None)
        finders = map(pkgutil.get_importer, places or ())
        spec = next(filter(None, (finder.find_spec(name) for finder in finders if finder)), None)
    else:
        spec = importlib.util.find_spec(name) if last else None
    return spec if spec and (spec.origin is None or is_user_file(spec.origin)) else None


def absolute_module_name(name: str, space: Mapping[str, Any]) -> str:
    """Return the full name of a module that code with these global variables imports; "" if there is none."""
    try:
        return importlib.util.resolve_name(name, space.get("__package__"))
    except ImportError:
        return ""


def import_if_user_module(name: str) -> None:
    """Import a module if it is the user's. Errors are left to the code that needs the module."""
    spec = None if name in sys.modules else find_user_module_spec(name)
    if spec is None:
        return
    file = spec.origin or name
    version = file, os.stat(file).st_mtime_ns if os.path.exists(file) else 0
    if version not in _FAILED:
        try:
            importlib.import_module(name)
        except (Exception, SystemExit):
            _FAILED.add(version)


def neighbours(file: str | None, package: str | None) -> dict[str, Path]:
    """Return the modules in a file's folder and in the folders within it, but for the running script."""
    if not file:
        return {}
    folder = Path(file).absolute().parent
    script = Path(getattr(sys.modules["__main__"], "__file__", None) or "").absolute()
    found = {}
    with contextlib.suppress(OSError):
        files = itertools.chain(sorted(folder.glob("*.py")), sorted(folder.glob("*/*.py")))
        for path in itertools.islice(files, MOST_NEIGHBOURS):
            words = [*filter(None, [package]), *path.relative_to(folder).with_suffix("").parts]
            if path != script and all(word.replace(".", "_").isidentifier() for word in words):
                found[".".join(words).removesuffix(".__init__")] = path
    return found
