"""Restarts a run when local training changes a buffer or frozen weight that clients do not share yet.

A run also begins again, on plain copies of its network, if an audit fails. An audit tries one client, so no earlier
round is known to be right; and the result then depends neither on when the fault showed, nor on interruptions.

Rules, optimisers and compressors keep vectors of a row's length in backends of their own, so rows cannot grow during a
run. Nearly always the first client of the first round shows what changes, and little is lost.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from raysim._clients.neural_network.buffers_and_frozen_weights import ExtraStateTensors, StateChanged

T = TypeVar("T")
NOTHING = ExtraStateTensors()
KEEPS_TORCH = ExtraStateTensors(drops_buffers=True)
"""Like any finding, it leaves the steps to a torch optimiser. It has no other effect: the rule decides this field."""


def retry_on_new_shared_state(
    attempt: Callable[[ExtraStateTensors], T],
    state: ExtraStateTensors = NOTHING,
    give_up: Callable[[StateChanged], object] = lambda changed: None,
) -> T:
    """Repeat a function that prepares or runs one experiment, until its rows hold all that training changes.

    Args:
        attempt: gets what the attempts so far have found, for ``prepare``.
        state: what is known before the first.
        give_up: called when an attempt has failed, to free what it holds. It may raise the error again.
    """
    while True:
        try:
            return attempt(state)
        except StateChanged as changed:
            give_up(changed)
            state = state.merged_with(changed.state)
