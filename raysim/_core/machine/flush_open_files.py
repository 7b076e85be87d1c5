"""Flushes the files that the user's code leaves open in raysim's own processes."""

from __future__ import annotations

import atexit
import contextlib
import functools
import gc
import io
import sys
from typing import Any


def flush_all() -> None:
    """Flush all files that are open for writing."""
    for file in (*_open_writable_files(), sys.stdout, sys.stderr):
        with contextlib.suppress(Exception):
            file.flush()


def flush_and_close_compressed() -> None:
    """Flush all files, and close compressed ones, which write their end only then."""
    flush_all()
    for file in _open_writable_files():
        if type(file).__module__ in ("gzip", "bz2", "lzma"):
            with contextlib.suppress(Exception):
                file.close()


@functools.cache
def register_flush_at_exit() -> None:
    """Call this before the user's modules are imported. What ``preload`` hides would keep their objects alive."""
    atexit.register(gc.unfreeze)
    atexit.register(flush_and_close_compressed)


def _open_writable_files() -> list[Any]:
    """Readers are left out, since another thread may hold their lock while it waits."""
    objects = gc.get_objects()
    kinds = {kind for kind in set(map(type, objects)) if io.IOBase.__base__ in kind.__mro__}
    files = []
    for file in [each for each in objects if type(each) in kinds]:
        with contextlib.suppress(Exception):  # it is closed
            files += [file] if file.writable() else []
    return files
