"""Restores the default SIGTERM action in processes that the user's code forks, since raysim and Ray handle it."""

from __future__ import annotations

import functools
import os
import signal
import threading

from raysim._core.common.ownership import is_built_in

_forking = threading.local()


def ignore_signal(*_: object) -> None:
    """Do nothing. Unlike ``SIG_IGN``, this handler is not passed on to other programs."""


@functools.cache
def reset_sigterm_after_fork() -> None:
    """From now on, SIGTERM ends a forked child of this process, unless the user's own handler takes it."""
    os.register_at_fork(
        before=_block_sigterm, after_in_parent=_restore_signal_mask, after_in_child=_reset_sigterm_in_child
    )


def _block_sigterm() -> None:
    """A signal that reached the child before ``_reset_sigterm_in_child`` would be lost."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})


def _restore_signal_mask() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _reset_sigterm_in_child() -> None:
    handler = signal.getsignal(signal.SIGTERM)
    if is_built_in(handler) or str(getattr(handler, "__module__", "")).startswith("ray."):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _restore_signal_mask()
