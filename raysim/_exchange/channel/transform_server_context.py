"""The server's side of a transform."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

import numpy as np
from torch import Tensor


@dataclass(frozen=True)
class ServerContext:
    """The server-side values that a transform can use in one round.

    Args:
        round: the round.
        number: number of clients in the cohort.
        total: number of clients in the experiment.
        state: tensors that the transform keeps at the server from round to round, to read and write.
        reports: numbers that clients report in this round, by name, [number]. The transform's own come first.
        note: (name, value) -> None, adds a metric of this round.
        key: a random key of this round and transform.
        ids_C: the cohort.
        uniform: whether the cohort is a uniform sample of all clients.
        rows: number of rows as long as the model that each client sent in this round; only set in ``settle``.
        equal: whether these rows always have equal weights, and nothing shows who sent them; only set in ``settle``.
        keeps: whether clients keep rows from round to round; only set in ``settle``.
        expected: mean size of the cohort, if it is a Poisson sample whose size must stay secret; otherwise 0.
        late_C: clients that began the round, but are not counted.
        withdraw: (reason) -> None, says that the metric "epsilon" does not hold from this round on.
    """

    round: int
    number: int
    total: int
    state: dict[str, Tensor]
    reports: Mapping[str, np.ndarray]
    note: Callable[[str, float], None]
    key: Tensor
    ids_C: np.ndarray = field(default_factory=lambda: np.empty(0, np.int64))
    uniform: bool = True
    rows: int = 0
    equal: bool = True
    keeps: bool = False
    expected: int = 0
    late_C: np.ndarray = field(default_factory=lambda: np.empty(0, np.int64))
    withdraw: Callable[[str], None] = lambda reason: None
