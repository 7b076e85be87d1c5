"""The copy of the user's modules in a study's folder: ``kept_code/DIGEST/``, one for each version.

Only ``raysim verify`` imports from it.
"""

from __future__ import annotations

import contextlib
import hashlib
import sys
from collections.abc import Iterable
from pathlib import Path

from raysim._core.plugin import ConfigError
from raysim._core.user_code.import_paths import import_folder_of, is_own
from raysim._core.user_code.source_snapshot import possible_imports
from raysim._experiment import config
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import file_io

FOLDER = "kept_code"


class UserCodeArchive:
    """The modules that some experiments name, and the user's modules that these import, as they are now."""

    def __init__(self, experiments: Iterable[Simulation]) -> None:
        things = [part.thing for each in experiments for part in config.own_parts(each)]
        homes = {
            thing.__module__: import_folder_of(thing)
            for thing in things
            if getattr(thing, "__module__", None)
        }
        self._files: dict[str, bytes] = {}
        for module, home in homes.items():
            if home:
                self._read_module(
                    Path(home),
                    Path(sys.modules[module].__file__ or "").stem if module == "__main__" else module,
                )
        self._digest = hashlib.sha256(repr(sorted(self._files.items())).encode()).hexdigest()[:12]
        self._is_written = False

    def _read_module(self, home: Path, first: str) -> None:
        left = [(home, first)]
        while left:
            home, module = left.pop()
            home = _import_root_of_module(module, home)
            parts = module.split(".") if is_own(module) else []
            stems = ["/".join(parts[:i]) for i in range(1, len(parts) + 1)]
            for name in (f"{stem}{ending}" for stem in stems for ending in (".py", "/__init__.py")):
                with contextlib.suppress(
                    OSError, SyntaxError, ValueError
                ):  # most of these names are no files
                    if name not in self._files:
                        self._files[name] = (home / name).read_bytes()
                        left += [(home, each) for each in possible_imports(name, self._files[name])]

    def write(self, root: Path | str) -> str:
        """Put the copy into a study's folder, and return its name; "" without code, or in a read-only folder."""
        with contextlib.suppress(OSError, ConfigError):
            for name, content in () if self._is_written else self._files.items():
                path = f"{FOLDER}/{self._digest}/{name}"
                if isinstance(root, Path):
                    (root / path).parent.mkdir(parents=True, exist_ok=True)
                file_io.folder(root).write(path, content)
            self._is_written = True
        return self._digest if self._files and self._is_written else ""


def _import_root_of_module(module: str, usual: Path) -> Path:
    """Return the folder that a module was imported from; the usual one if it has not been imported yet."""
    package = sys.modules.get(module.partition(".")[0])
    file = getattr(package, "__file__", None)
    return Path(file).absolute().parents[int(hasattr(package, "__path__"))] if file else usual
