"""Restores the default SIGTERM action in processes that the user's code forks, since raysim and Ray handle it."""

from __future__ import annotations

import functools
import os
import signal
import threading

_forking = threading.local()


def ignore_signal(*_: object) -> None:
    """Do nothing. Unlike ``SIG_IGN``, this handler is not passed on to other programs."""


@functools.cache
def let_children_end() -> None:
    """From now on, SIGTERM ends a forked child of this process, unless the user's own handler takes it."""
    os.register_at_fork(before=_hold_back, after_in_parent=_go_on, after_in_child=_reset)


def _hold_back() -> None:
    """A signal that reached the child before ``_reset`` would be lost."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})


def _go_on() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _reset() -> None:
    handler = signal.getsignal(signal.SIGTERM)
    if str(getattr(handler, "__module__", "")).startswith(("raysim.", "ray.")):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _go_on()
