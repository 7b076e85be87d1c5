"""Run with torch's own defaults, whatever defaults the calling program has set."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from typing import Any

import torch

from raysim.core.machine.torch_internals import DeviceContext, count_modes, mode_at, pop_mode, push_mode

_LOCK = threading.Lock()
_BEFORE: list[torch.dtype] = []
"""The default dtype at the start of each running experiment; the first is the caller's."""


@contextlib.contextmanager
def torch_defaults() -> Iterator[None]:
    """Within this context new tensors are float32 and on the CPU by default, and gradients can be computed."""
    with _LOCK:
        _BEFORE.append(torch.get_default_dtype())
        torch.set_default_dtype(torch.float32)
    inference = torch.is_inference_mode_enabled()  # leaving it would switch gradients on, so only if it is on
    try:
        with (
            torch.inference_mode(False) if inference else contextlib.nullcontext(),
            _without_default_device(),
        ):
            yield
    finally:
        with _LOCK:  # the last experiment to end restores the caller's default, in whatever order threads end
            torch.set_default_dtype(_BEFORE.pop())


@contextlib.contextmanager
def _without_default_device() -> Iterator[None]:
    """Suspend this thread's ``torch.set_default_device`` or ``with torch.device(...)``.

    Setting the CPU as the default instead would add a call of Python to every operation.
    """
    modes = [mode_at(i) for i in range(count_modes())]
    if not any(isinstance(mode, DeviceContext) for mode in modes):
        yield
        return
    _set_modes([mode for mode in modes if not isinstance(mode, DeviceContext)])
    try:
        yield
    finally:
        _set_modes(modes)


def _set_modes(modes: list[Any]) -> None:
    while count_modes():
        pop_mode()
    for mode in modes:
        push_mode(mode)
