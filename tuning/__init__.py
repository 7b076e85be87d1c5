"""``tuning`` is a second name of ``raysim.tuning``: both give the same modules.

The files of this folder import each other by relative names, because ``raysim/tuning.py`` loads them.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.abc import InspectLoader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import spec_from_loader
from types import ModuleType
from typing import TYPE_CHECKING

import raysim.tuning

if TYPE_CHECKING:
    from .regimes import Regimes
    from .sweep import Sweep, sweep
    from .variants.variant_sweep import VariantSweep

__all__ = ["Regimes", "Sweep", "VariantSweep", "sweep"]

_ALIAS = """
import importlib, runpy, sys
if __name__ == "__main__":
    runpy.run_module("raysim.{0}", run_name="__main__", alter_sys=True)
else:
    sys.modules[__name__] = importlib.import_module("raysim.{0}")
"""


class _SecondNames(MetaPathFinder, InspectLoader):
    """Imports ``tuning.x`` as ``raysim.tuning.x``, where Python would load the file a second time."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        ours = fullname.startswith("tuning.") and sys.modules.get("tuning") is raysim.tuning
        return spec_from_loader(fullname, self) if ours and PathFinder.find_spec(fullname, path) else None

    def get_source(self, fullname: str) -> str:
        return _ALIAS.format(fullname)


sys.meta_path.insert(0, _SecondNames())
# Importing the module ``tuning.sweep`` later would put it in the place of the function.
sys.modules["tuning.sweep"] = sys.modules["raysim.tuning.sweep"]
sys.modules["tuning"] = raysim.tuning
