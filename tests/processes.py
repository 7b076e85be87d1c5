"""Signals for processes that a test has started but is not the parent of."""

import contextlib
import os
import signal


def kill(pid, number=signal.SIGKILL):
    """Signal a process unless it has ended, which it may do at any moment, even just after a check."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)
