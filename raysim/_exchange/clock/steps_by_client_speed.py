"""Local steps by speed: all clients work for the same time, not for the same number of steps."""

from __future__ import annotations

import numpy as np


def equal_time_steps(step_C: np.ndarray, steps: int) -> np.ndarray:
    """Steps of each client until all together have taken ``steps`` times their number, [C].

    All start together and stop at the first time T at which Σ_i ⌊T / t_i⌋ steps are done. Each client finishes its
    current step, so client i takes ⌈T / t_i⌉. Equal clients take ``steps`` each. The authors of LSGD let workers run
    asynchronously in this way, without a stale model (https://github.com/yunfei-teng/LSGD).

    Times are not rounded, and a quotient within 1e-12 of a whole number counts as that number: with speeds 1 and 0.1,
    the second step of the slow client ends exactly with the twentieth of the fast one.

    Args:
        step_C: time that one step takes each client, above 0, [C].
        steps: mean number of steps.
    """
    wanted = steps * len(step_C)
    low, high = 0.0, steps * float(step_C.max())  # by then even the slowest client has taken its share
    while low < (middle := (low + high) / 2) < high and high - low > 1e-13 * high:
        if int(np.floor(middle / step_C * (1 + 1e-12)).sum()) >= wanted:
            high = middle
        else:
            low = middle
    return np.ceil(high / step_C * (1 - 1e-12)).astype(np.int64)
