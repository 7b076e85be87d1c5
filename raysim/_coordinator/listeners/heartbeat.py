"""A heartbeat after each round of this process, by which a job of many runs detects a run that hangs."""

import threading
from collections.abc import Callable

SECONDS = 5.0  # interval between a worker's heartbeat reports
_BEAT = threading.Event()
CHECKS: list[Callable[[bool], None]] = []
"""Called with False after each round, and with True before a run stores its progress."""


def record_heartbeat() -> None:
    """Record that a round has ended, and run the ``CHECKS``."""
    _BEAT.set()
    run_checks(is_storing=False)


def run_checks(is_storing: bool = True) -> None:
    """Call the ``CHECKS``, which may end this process."""
    for check in CHECKS:
        check(is_storing)


def consume_heartbeat() -> bool:
    """Return whether a round has ended since the last call, and clear the flag."""
    was_set = _BEAT.is_set()
    _BEAT.clear()
    return was_set
