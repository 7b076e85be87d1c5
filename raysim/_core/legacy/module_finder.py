"""Import modules by the names that they had in earlier releases."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import InspectLoader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec, spec_from_loader
from pkgutil import resolve_name
from types import ModuleType
from typing import Any

from raysim import old_names
from raysim._core.legacy import helper_names, module_names

SHORT_NAMES = {
    "augmentations": "raysim.data.augmentations",
    "events": "raysim._report.events",
    "partitions": "raysim.data.partitions",
    "schedules": "raysim.optimizers.schedules",
}
"""Modules that are attributes of ``raysim``, and may be imported as such, although they lie deeper."""
_SILENT = ("raysim.cli",)
"""The command ``raysim`` of an editable install imports this name until the package is installed again."""


class OldModules(MetaPathFinder, InspectLoader):
    """Gives each old name a module that forwards to the new ones.

    It is asked before Python's own finders, because ``git pull`` leaves the old folders behind with their
    ``__pycache__``, and Python would import these as empty packages.
    """

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return a module's spec if it has moved."""
        is_ours = sys.modules.get("tuning", self) is sys.modules.get("raysim.tuning")
        if not fullname.startswith(("raysim.", "tuning.") if is_ours else "raysim."):
            return None
        on_disk = PathFinder.find_spec(fullname, path)
        if (on_disk and on_disk.origin) or not (_short_name_home(fullname) or _new_modules(fullname)):
            return None
        return spec_from_loader(fullname, self, origin=__file__)

    def is_package(self, fullname: str) -> bool:
        """Return whether the module had submodules."""
        if _short_name_home(fullname):
            return False
        if any(name.startswith(f"{_full_name(fullname)}.") for name in module_names.SPLIT_MODULES):
            return True
        spec = find_spec(_new_modules(fullname)[-1])
        return (
            bool(spec and spec.submodule_search_locations)
            and _full_name(fullname) not in module_names.SPLIT_MODULES
        )

    def get_source(self, fullname: str) -> str:
        """Return the program that ``python -m`` runs for an old name."""
        home = _new_modules(fullname)[-1]
        return f"import runpy\nrunpy.run_module({home!r}, run_name='__main__', alter_sys=True)"

    def exec_module(self, module: ModuleType) -> None:
        """Let the module forward its attributes. It warns when one is read, since only names have public homes."""
        if home := _short_name_home(module.__name__):
            sys.modules[module.__name__] = import_module(home)
            return
        forwarder = _Forwarder(module.__name__)
        vars(module).update(__getattr__=forwarder.attribute, __dir__=forwarder.public_names)


class _Forwarder:
    """Looks up the attributes of an old module in the modules that have its contents now."""

    def __init__(self, old: str) -> None:
        self._old = old
        self._homes = [import_module(name) for name in _new_modules(old)]
        self._told: set[str] = set()
        self._renamed: dict[str, str] = {}
        for word in module_names.SPLIT_MODULES.get(_full_name(old), ()):
            before, is_rename, now = word.partition("=")
            if is_rename:
                self._renamed[before] = now if "." in now else f"{self._homes[-1].__name__}:{now}"

    def _warn_once(self, name: str, new: str, thing: Any) -> Any:
        if self._old not in _SILENT and name not in self._told:
            old_names.warn_of_move(f"{self._old}.{name}", new, thing, stacklevel=4)
        self._told.add(name)
        return thing

    def public_names(self) -> list[str]:
        listed = (getattr(home, "__all__", vars(home)) for home in self._homes)
        return sorted({name for names in (*listed, self._renamed) for name in names if name[0] != "_"})

    def attribute(self, name: str) -> Any:
        if name == "__all__":
            return self.public_names()
        if name in self._renamed:
            return self._warn_once(
                name, self._renamed[name].replace(":", "."), resolve_name(self._renamed[name])
            )
        if not name.startswith("__"):
            submodule = f"{self._old}.{name}"
            is_package = "__path__" in vars(sys.modules.get(self._old, self))
            # A function that a package exports hides a submodule of the same name, as it does in the new package.
            is_hidden = any(callable(vars(home).get(name)) for home in self._homes)
            if is_package and not is_hidden and _new_modules(submodule):
                return import_module(submodule)
            for home in reversed(self._homes):
                new = helper_names.current_name(home.__name__, name)
                if hasattr(home, new):
                    return self._warn_once(name, f"{home.__name__}.{new}", getattr(home, new))
        raise AttributeError(f"module {self._old!r} has no attribute {name!r}")


def _short_name_home(module: str) -> str | None:
    """Return the module that a short name stands for, unless an earlier release had a module of that name."""
    home = SHORT_NAMES.get(module.removeprefix("raysim."))
    return None if home is None or _new_modules(module) else home


def _full_name(module: str) -> str:
    return f"raysim.{module}" if module.startswith("tuning.") else module


def _new_modules(old: str) -> list[str]:
    """Return the modules that have the contents of an old one; [] if no release had a module of this name."""
    old = _full_name(old)
    new = module_names.current_name(old)
    if new != old and _exists(new):
        return [new]
    if old in module_names.SPLIT_MODULES:
        return [word for word in module_names.SPLIT_MODULES[old] if "=" not in word]
    package, _, name = old.rpartition(".")
    below = (f"{package}.{folder}.{name}" for folder in module_names.SUBFOLDERS.get(package, ()))
    return [module for module in map(module_names.current_name, below) if _exists(module)][:1]


def _exists(module: str) -> bool:
    """Return whether a module has a file under this name."""
    package = module.rpartition(".")[0]
    if package != "raysim" and not _exists(package):
        return False
    spec = PathFinder.find_spec(module, getattr(import_module(package), "__path__", []))
    return bool(spec and spec.origin)


def submodule(package: str, name: str) -> ModuleType | None:
    """Return the module that was once the attribute ``name`` of a package; None if there was none."""
    old = f"{package}.{name}"
    return import_module(old) if name.isidentifier() and _new_modules(old) else None


def install() -> None:
    """Start importing modules by their old names."""
    sys.meta_path.insert(0, OldModules())
