"""Selection in proportion to the clients' numbers of examples."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from typing import ClassVar

from raysim.selection.pool import Pool
from raysim.selection.selection import Selection


@dataclass(frozen=True)
class BySize(Selection):
    """Clients are drawn with replacement, in proportion to their examples, and weigh as often as they were drawn.

    There are m = cohort draws, each of client i with probability p_i = n_i / Σ n over the available clients. One that
    is drawn k_i times trains once, so a round may have fewer than m clients. It has the weight k_i / m in place of its
    share of examples, which would count its size twice. The mean update is then an unbiased estimate of Σ p_i Δ_i.

    Keep the rule's ``weighting="examples"``. Sums, medians and means with equal weights ignore k_i, and favour large
    clients.

    Paper: Li, Huang, Yang, Wang, Zhang, On the Convergence of FedAvg on Non-IID Data, 2020,
    https://arxiv.org/abs/1907.02189 (Scheme I).
    """

    remembers: ClassVar[bool] = False
    work_follows_cohort: ClassVar[bool] = True

    def choose(self, pool: Pool) -> dict[int, int]:
        """Return how often each client was drawn."""
        return Counter(pool.draw_by_size(pool.size, repeats=True).tolist())
