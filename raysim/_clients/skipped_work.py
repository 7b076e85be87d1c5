"""Counts the work that individual clients skip, to subtract it from ``Work``, which is the same for a whole block."""

from __future__ import annotations

from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim._clients.work_counts import ExtraWork, count_examples_in_steps
from raysim._core.local_training_settings import Local
from raysim._core.plugin import ConfigError, shown

IDLE = "steps without a pass"
"""Name of a backend's report, bool [C, K]: the steps in which an optimiser has not asked for a client's loss."""
LOSS_STEPS = "steps in train_loss"
"""Name of a report: the number of steps that a client's ``train_loss`` covers, or ``WHOLE_TRAINING``."""
WHOLE_TRAINING = -1
SKIPPED = ("skipped batches", "skipped examples", "unseen in the round's batches", "unseen in other batches")
"""Names of the reports that become the rows of ``Work.skipped_4C``."""


def skip_mask_from_where(where: Any, clients: int) -> np.ndarray | None:
    """Return which clients a cohort's argument ``where`` leaves out, bool [C]; None without it.

    Raises:
        ConfigError: it is not one boolean for each client.
    """
    if where is None:
        return None
    where_C = np.asarray(where.cpu() if isinstance(where, Tensor) else where)
    if where_C.dtype != bool or where_C.shape not in ((clients,), (clients, 1)):
        raise ConfigError(
            f"A cohort's where= needs a boolean for each of its {clients} clients, as in where=norm_C > 0.1, got "
            f"{shown(where)}."
        )
    return ~where_C.reshape(-1)


class SkippedWorkCounter:
    """Counts what the clients of a block skip in one exchange.

    Args:
        local: local training.
        sizes_C: the clients' numbers of examples.
        steps_C: their local steps in the round.
        is_shared: whether they share the training set.
    """

    def __init__(self, local: Local, sizes_C: np.ndarray, steps_C: np.ndarray, is_shared: bool) -> None:
        self._is_shared = is_shared
        self._local = local
        self._sizes_C = sizes_C
        self._steps_C = steps_C
        self._amounts_4C = np.zeros((len(SKIPPED), len(sizes_C)))
        self._steps: list[tuple[slice, np.ndarray | bool]] = []
        self._passed_C: np.ndarray | None = None
        self._may_skip = False

    def _examples_per_step(self, steps_C: np.ndarray, sizes_C: np.ndarray) -> np.ndarray:
        """Return the number of examples in each step of each client, [C, K]."""
        done_CK = np.minimum(np.arange(steps_C.max() + 1), steps_C[:, None])
        return np.diff(count_examples_in_steps(done_CK, sizes_C[:, None], self._local, self._is_shared))

    def in_steps(
        self,
        steps: range | None,
        gradients: float,
        skips_C: np.ndarray | None,
        idle_CK: np.ndarray | None = None,
    ) -> None:
        """Count what is skipped in some of the round's steps, or in all for None.

        The report ``PASSES`` already accounts for the time of idle steps.
        """
        some = slice(None) if steps is None else slice(steps.start, steps.stop)
        unseen = False if idle_CK is None else idle_CK
        if skips_C is not None:
            examples_CK = self._examples_per_step(self._steps_C, self._sizes_C)[:, some]
            self._add_skipped_amounts(gradients * skips_C, (examples_CK > 0).sum(1), examples_CK.sum(1))
            unseen = skips_C[:, None] | unseen
        self._steps.append((some, unseen))
        self._may_skip |= unseen is not False

    def count_skipped_phase(
        self, phase: ExtraWork, skips_C: np.ndarray | None, idle_CK: np.ndarray | None
    ) -> None:
        """Count what is skipped in a training phase, which has other batches than the round's steps."""
        batches_C, examples_C = phase.batch_and_example_counts(self._sizes_C, self._local.examples_per_step)
        unseen_C = np.zeros(len(batches_C))
        if idle_CK is not None:
            sizes_C = self._sizes_C if phase.size is None else np.full_like(self._sizes_C, phase.size)
            unseen_C = (idle_CK * self._examples_per_step(batches_C, sizes_C)).sum(1)
            self._may_skip = True
        if skips_C is not None:
            self._add_skipped_amounts(phase.gradients * skips_C, batches_C, examples_C)
            unseen_C = np.where(skips_C, examples_C, unseen_C)
        self._amounts_4C[3] += unseen_C

    def count_skipped_full_pass(self, passes: float, skips_C: np.ndarray | None) -> None:
        """Count what is skipped in a gradient on all of each client's examples."""
        if self._passed_C is None:
            self._passed_C = np.zeros(len(self._sizes_C), bool)
        self._passed_C |= True if skips_C is None else ~skips_C
        if skips_C is not None:
            batches_C = -(-self._sizes_C // (self._local.examples_per_step or self._sizes_C))
            self._add_skipped_amounts(passes * skips_C, batches_C, self._sizes_C)

    def _add_skipped_amounts(
        self, times_C: np.ndarray, batches_C: np.ndarray, examples_C: np.ndarray
    ) -> None:
        """Add each client's batches and examples, multiplied by ``times_C``, to the skipped totals."""
        self._amounts_4C[:2] += times_C * np.stack([batches_C, examples_C])
        self._may_skip = True

    def reports(self) -> dict[str, Tensor]:
        """Return the reports ``SKIPPED``; none if nothing could be skipped. A batch is seen if any call uses it."""
        if not self._may_skip:
            return {}
        examples_CK = self._examples_per_step(self._steps_C, self._sizes_C)
        offered_CK = np.zeros(examples_CK.shape, bool)
        unseen_CK = np.ones(examples_CK.shape, bool)
        for some, unseen in self._steps:
            offered_CK[:, some] = True
            unseen_CK[:, some] &= unseen
        amounts_4C = self._amounts_4C.copy()
        amounts_4C[2] = (examples_CK * (offered_CK & unseen_CK)).sum(1)
        if self._passed_C is not None:
            amounts_4C[3] += ~self._passed_C * self._sizes_C
        return dict(zip(SKIPPED, torch.from_numpy(amounts_4C), strict=True))
