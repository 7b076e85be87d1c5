"""Waits, limits of time, and signals for processes that a test has started but is not the parent of."""

import contextlib
import os
import signal
import time
import timeit

import psutil


def kill(pid, number=signal.SIGKILL):
    """Signal a process unless it has ended, which it may do at any moment, even just after a check."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)


def until(true, seconds=500):
    """Wait for a function to return something true, and return that."""
    deadline = time.monotonic() + seconds
    while not (found := true()):
        assert time.monotonic() < deadline, "it has not come"
        time.sleep(0.05)
    return found


def can_end_within(seconds, work):
    """Whether one of three calls takes less CPU time, without garbage collection: the first may import modules."""
    return any(timeit.timeit(work, timer=time.process_time, number=1) < seconds for _ in range(3))


def alive(pid):
    with contextlib.suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    return False


def family(pid):
    """A process and all below it."""
    with contextlib.suppress(psutil.NoSuchProcess):
        return [pid, *(child.pid for child in psutil.Process(pid).children(recursive=True))]
    return []
