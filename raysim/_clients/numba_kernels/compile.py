"""Compile the loops once per machine, with the same arithmetic on all machines.

Numba copies a function into each of its callers and optimises it again there. So the large ones are
``compile_without_inlining``, and none but the outermost counts references to arrays: together this saves most of the
time that compiling takes.
"""

from __future__ import annotations

import contextlib
import hashlib
import threading
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any

from llvmlite import binding
from numba import cfunc, config as numba_config, njit, types

from raysim._clients.numba_kernels.cache_folder import folder
from raysim._core.files.locks import lock_file

config: Any = numba_config  # its names are created when it is loaded

FOLDER = folder()
OPTIONS: Any = {"nogil": True, "error_model": "numpy"}
INNER: Any = {**OPTIONS, "no_cfunc_wrapper": True, "_nrt": False}

inner = njit(**INNER)
"""Decorator of functions that compiled functions call. They neither allocate nor return arrays."""
inlined = njit(inline="always")
"""Decorator of small functions that do, and so become part of their callers."""


class LazyCompiledFunction:
    """A function that compiled functions call by its address. It is compiled or loaded when that is first needed."""

    def __init__(self, function: Callable[..., None], signature: Any) -> None:
        self._function, self._signature = function, signature
        self.name = f"{function.__module__}.{function.__qualname__}"

    @cached_property
    def address(self) -> int:
        """Where its machine code is."""
        with _LOCK, _use_cache_folder(), _compile_lock(self.name):
            options: Any = {"error_model": "numpy", "_nrt": False}
            compile = cfunc(self._signature, cache=FOLDER is not None, **options)
            _CALLEES.append(compile(self._function))
            return _CALLEES[-1].address


_CALLEES: list[Any] = []  # keeps their machine code alive
_LOCK = threading.Lock()  # the folder is a setting of the whole process


def compile_without_inlining(*arguments: Any) -> Callable[[Callable[..., Any]], Any]:
    """Return a decorator of functions that take numbers of these types and return nothing; callers link to them."""

    def decorate(function: Callable[..., Any]) -> Any:
        name, signature = f"raysim_{function.__name__}", types.void(*arguments)
        binding.add_symbol(name, LazyCompiledFunction(function, signature).address)
        return types.ExternalFunction(name, signature)

    return decorate


def jit_entry_point(function: Callable[..., Any]) -> Callable[..., Any]:
    """Decorator of functions that are called from Python; they are cached with everything that they call."""
    with _use_cache_folder():
        compiled: Any = njit(cache=FOLDER is not None, **OPTIONS)(function)
    compile = compiled.compile

    def alone(types: Any) -> Any:
        with _compile_lock(function.__name__, str(types)):
            return compile(types)

    compiled.compile = alone
    return compiled


@contextlib.contextmanager
def _use_cache_folder() -> Iterator[None]:
    """Numba reads the folder of its cache when a function is decorated."""
    previous, config.CACHE_DIR = config.CACHE_DIR, str(FOLDER)
    try:
        yield
    finally:
        config.CACHE_DIR = previous


@contextlib.contextmanager
def _compile_lock(name: str, types: str = "") -> Iterator[None]:
    """Let one process compile a function for given types while others on this machine wait, and then load it."""
    done = FOLDER and FOLDER / f"{name}-{hashlib.sha256(types.encode()).hexdigest()[:16]}.done"
    if done is None or done.exists():
        yield
        return
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # a full disk
            # One lock for all types, since they share an index file.
            lock = stack.enter_context(open(done.with_name(f"{name}.lock"), "w"))
            lock_file(lock.fileno(), wait=True)
        yield
        with contextlib.suppress(OSError):
            done.touch()
