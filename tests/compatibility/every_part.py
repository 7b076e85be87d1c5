"""``python -m tests.compatibility.every_part``: raysim on the interpreter that runs this.

Imports every module, builds every part by its defaults and examples, and runs the quick start for two rounds. It needs
raysim alone, none of what the tests install.
"""

from __future__ import annotations

import contextlib
import importlib
import platform
import sys
from importlib.util import find_spec
from pathlib import Path

import raysim as rs
from raysim._experiment import config
from raysim._tools import describe

ROOT = Path(__file__).parents[2]
OPTIONAL = (
    "datasets",
    "transformers",
    "peft",
    "h5py",
    "zarr",
    "optuna",
    "dp_accounting",
    "onnx",
    "onnxruntime",
)


def modules() -> list[str]:
    """Every module of raysim, but those that run when they are imported."""
    files = [file for package in ("raysim", "tuning") for file in sorted((ROOT / package).rglob("*.py"))]
    names = [
        ".".join(file.relative_to(ROOT).with_suffix("").parts) for file in files if file.stem != "__main__"
    ]
    return [name.removesuffix(".__init__") for name in names]


def imported() -> int:
    """Import all modules; those that need a package which is not installed may say so."""
    done = 0
    for name in modules():
        try:
            importlib.import_module(name)
            done += 1
        except ModuleNotFoundError as error:
            if error.name is None or error.name.partition(".")[0] not in OPTIONAL or find_spec(error.name):
                raise
    return done


def built() -> int:
    """Describe every part, and build its examples; without any, what needs no field."""
    done = 0
    for cls in (cls for parts in describe.catalogue().values() for cls in parts.values()):
        describe.card(cls)
        if cls.example_fields != ({},):
            done += len(config.examples(cls))
        elif all(field.default != "required" for field in describe.fields(cls)):
            with contextlib.suppress(rs.ConfigError):  # such as Stop, which needs one of its fields
                cls()
                done += 1
    return done


if __name__ == "__main__":
    print(f"Python {platform.python_version()}: {imported()} modules, {built()} examples of parts")
    quick = rs.Simulation.from_yaml(
        (ROOT / "examples/quickstart.yaml").read_text(), sys.argv[1:] or ["rounds=2"]
    )
    result = quick.run(folder=None)
    assert result.status == "finished", result.status
    print(result.metrics.to_string())
