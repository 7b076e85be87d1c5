"""Counts the tokens per example, for totals and batch sizes in tokens."""

from __future__ import annotations

import numpy as np
from torch import Tensor


def tokens_per_example(y_n: np.ndarray | Tensor) -> int | None:
    """Return the length of the examples' targets if these are sequences of tokens, [n, length]; otherwise None.

    Padding and positions with the label -100 count, since they are computed like the others.
    """
    whole = not y_n.is_floating_point() if isinstance(y_n, Tensor) else y_n.dtype.kind in "iu"
    return int(y_n.shape[1]) if whole and len(y_n.shape) == 2 else None
