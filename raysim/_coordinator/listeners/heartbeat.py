"""Shows that this process still ends rounds, so that its job can name a run which hangs."""

import threading
from collections.abc import Callable

SECONDS = 5.0  # between two reports of a worker
_BEAT = threading.Event()
CHECKS: list[Callable[[bool], None]] = []
"""Called with False after each round, and with True before a run stores its progress."""


def beat() -> None:
    """Note that a round has ended."""
    _BEAT.set()
    run_checks(is_storing=False)


def run_checks(is_storing: bool = True) -> None:
    """Call the ``CHECKS``, which may end this process."""
    for check in CHECKS:
        check(is_storing)


def take_beat() -> bool:
    """Return whether a round has ended since the last call."""
    was_set = _BEAT.is_set()
    _BEAT.clear()
    return was_set
