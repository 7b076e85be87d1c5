"""Power-of-choice: of some candidates, those with the highest loss train."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from raysim._core.plugin import ConfigError, Count
from raysim.selection.pool import Pool
from raysim.selection.selection import Selection


@dataclass(frozen=True)
class PowerOfChoice(Selection):
    """Power-of-choice: the server asks some candidates for their loss, and those with the highest train.

    It draws d candidates without replacement, in proportion to their examples. Each downloads the model, computes its
    loss on all of its examples and sends 32 bits. When all have answered or left, the m = cohort with the highest loss
    train from the model that they have. Their updates have equal weights, 1 / m, in place of their shares of examples.
    Ties go to the one drawn first. If there are no more than m candidates, all train and none is asked.

    More candidates speed up the first rounds, and move the final model towards clients with a high loss.

    The candidates' downloads and losses cost bits and time, but only those that train count as ``client_updates``.
    ``waiting`` and ``dropout`` apply only to the training, from whose start a ``Deadline`` counts. The uplink does not
    change the losses, so Byzantine clients report theirs truthfully.

    Paper: Cho, Wang, Joshi, Client Selection in Federated Learning: Convergence Analysis and Power-of-Choice Selection
    Strategies, 2020, https://arxiv.org/abs/2010.01243 (the variant pow-d).

    Args:
        candidates: d, at least the size of the cohort. If fewer clients are available, all of them are candidates.
    """

    remembers: ClassVar[bool] = False
    needs_smaller_cohort: ClassVar[bool] = True
    example_fields = ({"candidates": 8},)

    candidates: Count

    def fit(self, clients: int, cohort: int) -> None:
        """Refuse fewer candidates than a cohort."""
        if self.candidates < cohort:
            raise ConfigError(
                f"PowerOfChoice.candidates is {self.candidates}, but {cohort} clients are chosen from them in each "
                f"round. Use more candidates, or a Simulation.cohort below {self.candidates}."
            )

    def choose(self, pool: Pool) -> dict[int, float]:
        """Return the candidates with the highest loss, with equal weights."""
        ids = pool.draw_by_size(min(self.candidates, pool.total))
        if len(ids) > pool.size:  # NaN comes last
            ids = ids[np.argsort(-pool.ask_loss(ids), kind="stable")[: pool.size]]
        return dict.fromkeys(ids.tolist(), 1.0)
