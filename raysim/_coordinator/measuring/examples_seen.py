"""Counts the examples that a round has learnt from, for the columns ``examples_seen`` and ``tokens_seen``.

This measures data used, not computation: the batch of a local step counts once, however many gradients or
models it serves. All of a client's examples count in each exchange in which it passes over them. Clients that are late
or fail add nothing: their work never reaches the model, and how far they came is not simulated.
"""

from __future__ import annotations

from collections import defaultdict

import numpy as np

from raysim._clients.client_blocks import Shards
from raysim._clients.work_counts import EXAMPLES, Work, count_examples_in_steps
from raysim._core.local_training_settings import Local
from raysim._exchange.channel.async_arrivals import Arrivals
from raysim._exchange.channel.clients_api import Clients


def examples_seen(clients: Clients | Arrivals, local: Local, shards: Shards) -> int:
    """Return the number of examples that the counted clients of a finished round have trained on."""
    if not clients.number:
        return 0
    if not isinstance(clients, Clients) or clients.kinds is None:
        return _count_examples_of_clients(clients, slice(None), clients.works, local, shards)
    kind_C = clients.kinds.kind_N[clients.ids]
    seen = 0
    for kind in set(kind_C.tolist()):
        works = [work.of_kind(kind) for work in clients.works]
        seen += _count_examples_of_clients(clients, kind_C == kind, works, local, shards)
    return seen


def _count_examples_of_clients(
    clients: Clients | Arrivals,
    some: np.ndarray | slice,
    works: list[Work],
    local: Local,
    shards: Shards,
) -> int:
    """Return the number of examples used by the clients that ``some`` selects, who have all done the same work."""
    sizes_C = shards.sizes_N[clients.ids[some]]
    passes = sum(work.passes > 0 for work in works)
    seen = passes and passes * int(sizes_C.sum())
    for extra in (extra for work in works for extra in work.extra if extra.trains):
        seen += int(extra.batch_and_example_counts(sizes_C, local.examples_per_step)[1].sum())
    seen -= sum(int(work.skipped_4C[3, some].sum()) for work in works if work.skipped_4C is not None)
    if EXAMPLES in clients.reports:  # a user's training function chooses its batches and reports the count
        return seen + int(np.nansum(clients.reports[EXAMPLES][some], dtype=np.float64))
    given_C = clients.plan.tasks.steps_C if isinstance(clients, Clients) else clients.given_steps_C
    steps_C = local.steps_of(sizes_C) if given_C is None else given_C[some]
    steps = range(int(steps_C.max()))
    if any(work.rounds for work in works):
        return (
            seen
            + _count_examples_in_steps(steps, steps_C, sizes_C, local, shards.is_shared)
            - _count_skipped_examples([w for w in works if w.rounds], some)
        )
    by_steps = defaultdict(list)
    for work in works:
        by_steps[frozenset(k for k, gradients in enumerate(work.steps) if gradients)].append(work)
    for k in frozenset().union(*by_steps):
        seen += _count_examples_in_steps(range(k, k + 1), steps_C, sizes_C, local, shards.is_shared)
    return seen - sum(_count_skipped_examples(alike, some) for alike in by_steps.values())


def _count_examples_in_steps(
    steps: range, steps_C: np.ndarray, sizes_C: np.ndarray, local: Local, is_shared: bool
) -> int:
    """Return the number of examples in a range of local steps, summed over clients with ``steps_C`` steps each."""
    until = lambda step: (
        int(count_examples_in_steps(np.minimum(steps_C, step), sizes_C, local, is_shared).sum())
        if step
        else 0
    )
    return until(steps.stop) - until(steps.start)


def _count_skipped_examples(works: list[Work], some: np.ndarray | slice) -> int:
    """Return the number of examples that the selected clients skipped in all these exchanges over the same batches."""
    each = [work.skipped_4C[2, some] for work in works if work.skipped_4C is not None]
    return int(np.min(each, 0).sum()) if len(each) == len(works) else 0
