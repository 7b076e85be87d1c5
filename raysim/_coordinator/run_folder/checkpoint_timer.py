"""Decides when a checkpoint is due by the wall clock."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

SHARE = 0.05
"""Largest share of a run's time that timed checkpoints take."""


class CheckpointTimer:
    """Measures the time since the last checkpoint, and how long that one took.

    Args:
        seconds: minimum time between checkpoints; 0 if none is ever due by time.
        is_urgent: returns True, once, if a checkpoint is needed whatever the time.
    """

    def __init__(self, seconds: float, is_urgent: Callable[[], bool] = lambda: False) -> None:
        self._is_urgent = is_urgent
        self._seconds = seconds
        self._next = time.monotonic() + seconds

    @property
    def due(self) -> bool:
        """True if it is time for a checkpoint."""
        return self._is_urgent() or (self._seconds > 0 and time.monotonic() >= self._next)

    @contextmanager
    def time_checkpoint(self) -> Iterator[None]:
        """Time the checkpoint written inside, whatever prompted it. After a slow one, the next is due later."""
        begin = time.monotonic()
        yield
        end = time.monotonic()
        self._next = end + max(self._seconds, (end - begin) / SHARE)
