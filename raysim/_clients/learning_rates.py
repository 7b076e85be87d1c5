"""The learning rates of a round's local steps, from numbers and schedules.

Under a schedule by step, round r covers the steps from r K to (r + 1) K, where K is the mean number of local steps of
all clients. A client divides this stretch evenly among its own steps, and each has the schedule's mean over its share.
So the mean of a client's learning rates is the same for all, however many steps they take: it is the round's learning
rate, by which rules may divide.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from raysim._core.plugin import Rate, Schedule, at_round, is_per_step_schedule


class Stretch(NamedTuple):
    """How rounds map to the steps of a schedule.

    Args:
        length: mean number of local steps of all clients in a round.
        pace: share of this by which a round advances: 1 if all working clients finish in it.
    """

    length: float
    pace: float = 1.0

    def mean(self, rate: Rate, round: int) -> float:
        """Return the learning rate of a round: the mean of its steps'."""
        return float(self.sizes(rate, round, 1)[0]) if is_per_step_schedule(rate) else at_round(rate, round)

    def sizes(self, rate: Rate, round: int, steps: int) -> np.ndarray:
        """Return the learning rates of a client that begins in this round, [steps]."""
        if not isinstance(rate, Schedule) or not rate.by_step:
            return np.full(steps, at_round(rate, round))
        begin, length = round * self.length * self.pace, self.length or 1.0
        first = math.floor(begin)
        value_n = np.array([rate.value(step) for step in range(first, math.ceil(begin + length))], float)
        if steps == length and begin == first:
            return value_n
        edges = np.linspace(begin - first, begin - first + length, steps + 1)
        area = np.interp(edges, np.arange(len(value_n) + 1), np.r_[0, np.cumsum(value_n)])
        return np.diff(area) * (steps / length)

    def of_clients(self, rates: Sequence[Rate], round_C: np.ndarray, steps_C: np.ndarray) -> np.ndarray:
        """Return the size of each client's steps under each rate, [C, K, G]; zero for steps that it does not take."""
        sizes_CKG = np.zeros((len(steps_C), int(steps_C.max(initial=0)), len(rates)))
        for round, steps in set(zip(round_C.tolist(), steps_C.tolist(), strict=True)):
            known = {id(rate): rate for rate in rates}
            sizes = {key: self.sizes(rate, round, steps) for key, rate in known.items()}
            alike_C = (round_C == round) & (steps_C == steps)
            sizes_CKG[alike_C, :steps] = np.stack([sizes[id(rate)] for rate in rates], 1)
        return sizes_CKG

    def factors(self, rate: Rate, round_C: np.ndarray, steps_C: np.ndarray) -> np.ndarray:
        """Return the size of each client's steps relative to their mean, [C, K, 1]."""
        return means_and_factors(self.of_clients([rate], round_C, steps_C), steps_C)[1]


def means_and_factors(sizes_CK1: np.ndarray, steps_C: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the mean size of each client's steps, [C], and their sizes relative to it, [C, K, 1]."""
    mean_C11 = sizes_CK1.sum(1, keepdims=True) / np.maximum(steps_C, 1)[:, None, None]
    return mean_C11[:, 0, 0], np.divide(sizes_CK1, mean_C11, out=np.ones_like(sizes_CK1), where=mean_C11 != 0)
