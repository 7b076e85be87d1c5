"""Count a large network's parameters on the meta device, before they fill the memory.

A user's function may build anything. So it starts as usual, and is paused once it asks for much memory. A
forked process then builds the whole network without memory. Small networks pay nothing for that, and the count leaves
no trace in the user's caches, variables and generators.
"""

from __future__ import annotations

import contextlib
import gc
import math
import os
import signal
import warnings
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from multiprocessing import Pipe
from numbers import Integral
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy
from torch.overrides import TorchFunctionMode

from raysim._clients.hardware import memory_estimate

UNCOUNTED = 1 << 29
"""Bytes that a network may allocate and fill before it is counted, if that is little for this machine."""
PATIENCE = 30
"""Seconds after which a count is given up: a forked process may wait for a lock that is never released."""

_SIZED = {torch.empty, torch.zeros, torch.ones, torch.rand, torch.randn, torch.full}
_FILLS = {"uniform_", "normal_", "kaiming_uniform_", "constant_", "fill_", "zero_"}
_watched = ContextVar("watched", default=False)


class Size(NamedTuple):
    """The size of a network.

    Args:
        parameters: number of all its parameters.
        trained: number of those that are known to be trained.
        nbytes: bytes of all of them.
    """

    parameters: int
    trained: int
    nbytes: int


def size_of(parameters: Iterable[Tensor]) -> Size:
    """Return the size of a network with these parameters."""
    known = [p for p in parameters if not is_lazy(p)]
    trained = sum(p.numel() for p in known if p.requires_grad)
    return Size(sum(p.numel() for p in known), trained, sum(p.numel() * p.element_size() for p in known))


@contextlib.contextmanager
def check_size_while_building(
    build: Callable[[], nn.Module], require: Callable[[Size], None]
) -> Iterator[None]:
    """Check the size of the network that is built within this context, as soon as it turns out to be large.

    Of nested contexts, only the outermost checks.

    Args:
        build: builds the same network.
        require: raises an error if a network of this size does not fit.
    """
    with contextlib.ExitStack() as stack:
        if hasattr(os, "fork") and not _watched.get():
            stack.callback(_watched.reset, _watched.set(True))
            stack.enter_context(_Watch(lambda: require(_count_in_forked_process(build))))
        yield


class _Watch(TorchFunctionMode):
    """Calls a function once, before the operation with which torch would have taken much memory."""

    def __init__(self, check: Callable[[], None]) -> None:
        super().__init__()
        self._check = check
        self._left = min(UNCOUNTED, memory_estimate.physical() / 16)

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        self._left -= 4 * _allocated_element_count(func, args, kwargs)
        if self._left < 0:
            self._left = math.inf
            self._check()
        return func(*args, **kwargs)


def _allocated_element_count(func: Any, args: Any, kwargs: dict[str, Any]) -> int:
    """Return how many numbers an operation allocates or fills; 0 for those that networks are not built with."""
    name = getattr(func, "__name__", "")
    if name in _FILLS or name == "clone":
        tensor = args[0] if args else kwargs.get("tensor")
        return tensor.numel() if isinstance(tensor, Tensor) and not is_lazy(tensor) else 0
    if func not in _SIZED:
        return 0
    shape = args[0] if args and isinstance(args[0], (tuple, list)) else kwargs.get("size", args)
    if not isinstance(shape, (tuple, list)):  # symbolic, or a mistake that torch reports
        return 0
    return math.prod(int(length) for length in shape if isinstance(length, Integral))


class _WithoutValues(TorchFunctionMode):
    """Keeps new tensors on the meta device, and skips their initialisation, which would import torch's compiler."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if getattr(func, "__name__", "") in _FILLS:
            return args[0] if args else kwargs["tensor"]
        return func(*args, **(kwargs | {"device": "meta"} if func in _SIZED else kwargs))


def _count_parameters(build: Callable[[], nn.Module]) -> Size:
    """Build on the meta device. If that fails, as it does where values are needed, count what exists by then."""
    gc.freeze()  # hides all earlier objects
    try:
        with torch.device("meta"), _WithoutValues():
            return size_of(build().parameters())
    except Exception:
        gc.collect()
        found = size_of(p for p in gc.get_objects() if type(p) is nn.Parameter)
        return Size(found.parameters, 0, found.nbytes)  # they may yet be frozen


def _count_in_forked_process(build: Callable[[], nn.Module]) -> Size:
    """Count in a forked process; return zeros if it gives no answer."""
    reader, writer = Pipe(duplex=False)
    with reader, writer, contextlib.suppress(OSError, EOFError):
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)  # of other threads: see PATIENCE
            child = os.fork()
        if not child:
            try:
                _isolate_forked_process(writer.fileno())
                writer.send(_count_parameters(build))
            finally:
                os.kill(os.getpid(), signal.SIGKILL)  # without running the parent's clean-up
        try:
            writer.close()
            if reader.poll(PATIENCE):
                return reader.recv()
        finally:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)
    return Size(0, 0, 0)


def _isolate_forked_process(kept: int) -> None:
    """Keep a forked process from its parent's terminal, files, sockets and threads, but for one file descriptor."""
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor in set(map(int, os.listdir("/dev/fd"))) - {kept}:
        os.dup2(nothing, descriptor)
    torch.set_num_threads(1)
    warnings.simplefilter("ignore")
