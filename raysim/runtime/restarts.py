"""Begin again when local training changes a tensor that rows do not hold (see ``network/shared_state.py``).

A run also begins again, on plain copies of its network, if an audit fails. An audit tries one client, so no earlier
round is known to be right; and the result then depends neither on when the fault showed, nor on interruptions.

Rules, optimisers and compressors keep vectors of a row's length in forms of their own, so rows cannot grow during a
run. Nearly always the first client of the first round shows what changes, and little is lost.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import ParamSpec, TypeVar

from raysim.network.shared_state import SharedState, StateChanged

A = ParamSpec("A")
T = TypeVar("T")
NOTHING = SharedState()
FOUND: ContextVar[SharedState | None] = ContextVar("shared state", default=NOTHING)
"""What earlier attempts have found, for ``prepare``; None continues a run of a release that shared none of it."""


@contextlib.contextmanager
def sharing(state: SharedState | None) -> Iterator[None]:
    """Put these tensors into the rows of experiments that are prepared inside the context."""
    token = FOUND.set(state)
    try:
        yield
    finally:
        FOUND.reset(token)


def restarting(function: Callable[A, T]) -> Callable[A, T]:
    """Repeat a function that prepares and runs one experiment, until its rows hold all that changes."""

    @functools.wraps(function)
    def repeated(*args: A.args, **kwargs: A.kwargs) -> T:
        state = NOTHING
        while True:
            try:
                with sharing(state):
                    return function(*args, **kwargs)
            except StateChanged as changed:
                state = state.joined(changed.state)

    return repeated
