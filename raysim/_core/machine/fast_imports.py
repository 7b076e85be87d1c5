"""Speeds up the import of large libraries in raysim's own processes: the command line and its actors."""

from __future__ import annotations

import gc
import importlib
import sys


def preload(*modules: str) -> None:
    """Import modules that use torch, and hide their objects from the garbage collector.

    These live as long as the process. The collector would search them again and again, and at the exit: a quarter of
    the time of ``import torch``. A process that has torch already may hold garbage of its own, and is left alone.
    """
    if "torch" in sys.modules or not gc.isenabled():
        return
    gc.disable()
    try:
        for name in modules:
            importlib.import_module(name)
        gc.freeze()
    finally:
        gc.enable()
