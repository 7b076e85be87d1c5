"""Torch's global random generator, from which layers draw their initial weights."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator

import torch
from torch import Tensor

_LOCK = threading.RLock()


@contextlib.contextmanager
def hold_lock() -> Iterator[None]:
    """Keep experiments in other threads from using the generator inside the context."""
    with _LOCK:
        yield


@contextlib.contextmanager
def seeded(key: Tensor) -> Iterator[None]:
    """Seed the generator with ``key`` inside the context, and restore its state afterwards.

    Each GPU has a generator of its own. These are seeded too if the process has begun to use CUDA.
    """
    with hold_lock():
        generators = (torch.default_generator, *torch.cuda.default_generators)
        before = [generator.get_state() for generator in generators]
        for generator in generators:
            generator.manual_seed(int(key) & ((1 << 63) - 1))
        try:
            yield
        finally:
            for generator, state in zip(generators, before, strict=True):
                generator.set_state(state)
