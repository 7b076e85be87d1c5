"""Shows that this process still ends rounds, so that its job can name a run which hangs."""

import threading

SECONDS = 5.0  # between two reports of a worker
_BEAT = threading.Event()


def beat() -> None:
    """Note that a round has ended."""
    _BEAT.set()


def take_beat() -> bool:
    """Return whether a round has ended since the last call."""
    was_set = _BEAT.is_set()
    _BEAT.clear()
    return was_set
