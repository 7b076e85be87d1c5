"""Run with torch's own defaults, whatever defaults the calling program has set."""

from __future__ import annotations

import contextlib
import sys
import threading
from collections.abc import Iterator
from typing import Any

import torch

from raysim._core.machine.torch_internals import DeviceContext, count_modes, mode_at, pop_mode, push_mode

_HALF = {"cpu": torch.bfloat16, "cuda": torch.float16}  # what autocast takes in a new thread
_LOCK = threading.Lock()
_BEFORE: list[torch.dtype] = []
"""The default dtype at the start of each running experiment; the first is the caller's."""


@contextlib.contextmanager
def use_torch_defaults() -> Iterator[None]:
    """Within this context new tensors are float32 and on the CPU by default, with gradients and without autocast."""
    with _LOCK:
        _BEFORE.append(torch.get_default_dtype())
        torch.set_default_dtype(torch.float32)
    inference = torch.is_inference_mode_enabled()  # leaving it would switch gradients on, so only if it is on
    try:
        with (
            torch.inference_mode(False) if inference else contextlib.nullcontext(),
            _without_default_device(),
            _without_autocast(),
            _suspend_flush_denormal(),
        ):
            yield
    finally:
        with _LOCK:  # the last experiment to end restores the caller's default, in whatever order threads end
            torch.set_default_dtype(_BEFORE.pop())


@contextlib.contextmanager
def _without_autocast() -> Iterator[None]:
    """Leave this thread's ``torch.autocast`` blocks for a while.

    Another block with ``enabled=False`` would not do. Torch keeps the 16-bit copies of weights until the outermost
    block ends, so a block within the run would compute all steps with the first weights.
    """
    depth = torch.autocast_increment_nesting() - 1
    torch.autocast_decrement_nesting()
    before = {kind: (torch.is_autocast_enabled(kind), torch.get_autocast_dtype(kind)) for kind in _HALF}
    defaults = {kind: (False, dtype) for kind, dtype in _HALF.items()}
    if not depth and before == defaults:
        yield
        return
    _set_autocast(defaults)
    for _ in range(depth):
        torch.autocast_decrement_nesting()
    try:
        yield
    finally:
        for _ in range(depth):
            torch.autocast_increment_nesting()
        _set_autocast(before)


@contextlib.contextmanager
def _suspend_flush_denormal() -> Iterator[None]:
    """Suspend ``torch.set_flush_denormal``, which holds for one thread, and so for only some of a run's work."""
    if sys.float_info.min / 2 != 0:
        yield
        return
    torch.set_flush_denormal(False)
    try:
        yield
    finally:
        torch.set_flush_denormal(True)


def _set_autocast(settings: dict[str, tuple[bool, torch.dtype]]) -> None:
    for kind, (is_enabled, dtype) in settings.items():
        torch.set_autocast_enabled(kind, is_enabled)
        torch.set_autocast_dtype(kind, dtype)
    torch.clear_autocast_cache()


@contextlib.contextmanager
def _without_default_device() -> Iterator[None]:
    """Suspend this thread's ``torch.set_default_device`` or ``with torch.device(...)``.

    Setting the CPU as the default instead would add a call of Python to every operation.
    """
    modes = [mode_at(i) for i in range(count_modes())]
    if not any(isinstance(mode, DeviceContext) for mode in modes):
        yield
        return
    _set_torch_function_modes([mode for mode in modes if not isinstance(mode, DeviceContext)])
    try:
        yield
    finally:
        _set_torch_function_modes(modes)


def _set_torch_function_modes(modes: list[Any]) -> None:
    while count_modes():
        pop_mode()
    for mode in modes:
        push_mode(mode)
