"""The names in ``__all__`` of every package of a release, also of those that ``surface.py`` takes for internal.

    PYTHONPATH=CHECKOUT_OF_THE_RELEASE python tests/compatibility/exports.py tests/compatibility/exports.json

This adds them to the file, each class with its own public members. ``test_old_names.py`` holds today's code to it.
"""

import importlib
import inspect
import json
import sys
from pathlib import Path

import raysim

HELD = {"tuning.sweeps.definition": ["SweepDefinition"]}
"""Classes that no package exports, but that an exported class holds."""


def exported():
    """Yield each name as ``module:name``, and each member as ``module:name.member``."""
    root = Path(raysim.__file__).parents[1]
    files = [file for top in ("raysim", "tuning") for file in (root / top).rglob("__init__.py")]
    files = [
        file for file in files if not any(part[0] == "_" for part in file.parent.relative_to(root).parts)
    ]
    held = [name for name in HELD if (root / f"{name.replace('.', '/')}.py").exists()]
    for name in [*(".".join(file.parent.relative_to(root).parts) for file in files), *held]:
        module = importlib.import_module(name)
        for listed in HELD.get(name) or getattr(module, "__all__", ()):
            yield f"{name}:{listed}"
            thing = getattr(module, listed)
            for member, value in vars(thing).items() if inspect.isclass(thing) else ():
                is_code = inspect.isfunction(value) or isinstance(
                    value, (property, classmethod, staticmethod)
                )
                if is_code and member[0] != "_":
                    yield f"{name}:{listed}.{member}"


if __name__ == "__main__":
    file = Path(sys.argv[1])
    known = json.loads(file.read_text()) if file.exists() else []
    file.write_text(json.dumps(sorted({*known, *exported()}), indent=0) + "\n")
