"""Counts the examples that a round has learnt from, for the columns ``examples_seen`` and ``tokens_seen``.

This is the data that were used, not the arithmetic: the batch of a local step counts once, however many gradients or
models it serves. All of a client's examples count in each exchange in which it passes over them. Clients that are late
or fail add nothing: their work never reaches the model, and how far they came is not simulated.
"""

from __future__ import annotations

import numpy as np

from raysim.channel.arrivals import Arrivals
from raysim.channel.clients import Clients
from raysim.core.local import Local
from raysim.engine.work import EXAMPLES, Work


def examples_seen(clients: Clients | Arrivals, local: Local, sizes_N: np.ndarray) -> int:
    """Return the examples of all clients that are counted in a round that has ended."""
    if not clients.number:
        return 0
    if not isinstance(clients, Clients) or clients.kinds is None:
        return _seen_by(clients, slice(None), clients.works, local, sizes_N)
    kind_C = clients.kinds.kind_N[clients.ids]
    seen = 0
    for kind in set(kind_C.tolist()):
        works = [(work.of_kinds or {}).get(kind, work) for work in clients.works]
        seen += _seen_by(clients, kind_C == kind, works, local, sizes_N)
    return seen


def _seen_by(
    clients: Clients | Arrivals,
    some: np.ndarray | slice,
    works: list[Work],
    local: Local,
    sizes_N: np.ndarray,
) -> int:
    """Return the examples of some of the clients, who have done the same work."""
    sizes_C = sizes_N[clients.ids[some]]
    passes = sum(work.passes > 0 for work in works)
    seen = passes and passes * int(sizes_C.sum())
    for extra in (extra for work in works for extra in work.extra if extra.trains):
        seen += int(extra.amounts(sizes_C, local.examples_per_step)[1].sum())
    if EXAMPLES in clients.reports:  # a training function draws as it likes
        return seen + int(np.nansum(clients.reports[EXAMPLES][some], dtype=np.float64))
    given_C = clients.plan.tasks.steps_C if isinstance(clients, Clients) else clients.given_steps_C
    steps_C = local.steps_of(sizes_C) if given_C is None else given_C[some]
    if any(work.rounds for work in works):
        return seen + _in_first(steps_C, sizes_C, local)
    for k in {k for work in works for k, gradients in enumerate(work.steps) if gradients}:
        before, after = (_in_first(np.minimum(steps_C, n), sizes_C, local) for n in (k, k + 1))
        seen += after - before
    return seen


def _in_first(steps_C: np.ndarray, sizes_C: np.ndarray, local: Local) -> int:
    """Return the examples in so many local steps of each client. The last batch of an epoch may be smaller."""
    batch = local.examples_per_step
    if batch is None:
        return int(steps_C @ sizes_C)
    # Poisson batches count with their expected size, and epochs across rounds have no short batch.
    if local.privacy is not None or local.shuffles_across_rounds:
        return int(steps_C @ np.minimum(sizes_C, batch))
    epochs_C, rest_C = np.divmod(steps_C, np.maximum(-(-sizes_C // batch), 1))
    return int(epochs_C @ sizes_C) + batch * int(rest_C.sum())
