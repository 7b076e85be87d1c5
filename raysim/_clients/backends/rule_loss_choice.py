"""Choose the backend that computes a rule's loss, since some know only the experiment's."""

from __future__ import annotations

from raysim._clients.backends.backend import Backend
from raysim._clients.backends.client_loop import Loop
from raysim._clients.backends.fused_numba import Fused
from raysim._clients.backends.stacked_rule_loss import StackedLoss, pays_to_stack
from raysim._clients.backends.stacked_vmap import Stacked


def backend_for_rule_loss(backend: Backend, clients: int) -> Backend:
    """Return the backend for a block of so many clients, in a run with this one."""
    if isinstance(backend, Fused):
        return backend.any_loss
    if isinstance(backend, Loop):
        return backend
    stacks = isinstance(backend, Stacked) or pays_to_stack(backend.network, clients)
    return (StackedLoss if stacks else Loop)(backend.network, backend.objective)
