"""Import torchvision lazily (it takes a second), even if it was built for another torch.

raysim uses torchvision's data sets and networks, which are plain Python, and none of its compiled operators. These
are in a library for one build of torch. With another build, such as torch for CPUs, the library does not load, and
``import torchvision`` fails because it describes the shapes of operators that were never declared.

``import raysim`` installs the repair, so it covers every later import in the process: the user's, that of transformers,
and the one that unpickles a network. It does nothing until the plain import has failed in that way.
"""

from __future__ import annotations

import importlib
import re
import sys
import warnings
from collections.abc import Sequence
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any

_MISSING = re.compile(r"operator torchvision::q?nms does not exist")
_BOXES = "(Tensor dets, Tensor scores, float iou_threshold) -> Tensor"
LIBRARIES: list[Any] = []
"""Keeps the declarations of missing operators: they vanish with their Library object."""


def datasets() -> ModuleType:
    """Return ``torchvision.datasets``."""
    return importlib.import_module("torchvision.datasets")


def models() -> ModuleType:
    """Return ``torchvision.models``."""
    return importlib.import_module("torchvision.models")


def transforms() -> ModuleType:
    """Return ``torchvision.transforms.v2``."""
    return importlib.import_module("torchvision.transforms.v2")


def install_import_hook() -> None:
    """Make ``import torchvision`` work beside any build of torch, without importing either."""
    if not any(isinstance(finder, _Finder) for finder in sys.meta_path):
        sys.meta_path.insert(sys.meta_path.index(PathFinder), _Finder())


class _Finder(MetaPathFinder):
    """Finds torchvision as Python does, and gives it the loader below."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(fullname, path, target) if fullname == "torchvision" else None
        if spec is None or type(spec.loader) is not SourceFileLoader:
            return None
        spec.loader = _Loader(fullname, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    """Imports torchvision; if operators are missing, declares them without implementation and tries again."""

    def exec_module(self, module: ModuleType) -> None:
        try:
            super().exec_module(module)
            return
        except RuntimeError as error:
            if not _MISSING.search(str(error)):
                raise
        import torch

        for name in ("nms", "qnms"):
            if not hasattr(torch.ops.torchvision, name):
                LIBRARIES.append(torch.library.Library("torchvision", "FRAGMENT"))
                LIBRARIES[-1].define(name + _BOXES)
        with warnings.catch_warnings():
            # The image codecs do not load either; raysim decodes files with Pillow.
            warnings.filterwarnings("ignore", message="Failed to load")
            super().exec_module(module)
