"""Tables of vectors that the server broadcasts, from which each client receives one row."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property

import numpy as np
import torch
from torch import Tensor


@dataclass(frozen=True)
class Table:
    """Rows of which each client receives one, such as its group's leader.

    Args:
        rows_GP: the rows.
        group_N: index of each client's row, by client id; empty if ``RoundPlan.tasks`` has the indices.
    """

    rows_GP: Tensor
    group_N: np.ndarray = field(default_factory=lambda: np.empty(0, np.int64))

    @property
    def rows(self) -> Tensor | Sequence[Tensor]:
        """The rows where they are in memory, which need not be one tensor."""
        return self.rows_GP


class LazyTable(Table):
    """A ``Table`` whose rows are separate tensors. They are copied into ``rows_GP`` only if that is read."""

    def __init__(self, rows_GP: Tensor | Sequence[Tensor], group_N: np.ndarray | None = None) -> None:
        vars(self).update(_rows=rows_GP, group_N=np.empty(0, np.int64) if group_N is None else group_N)

    @cached_property
    def rows_GP(self) -> Tensor:  # type: ignore[override]
        """The rows as one tensor."""
        return self.rows if isinstance(self.rows, Tensor) else torch.stack(tuple(self.rows))

    @property
    def rows(self) -> Tensor | Sequence[Tensor]:
        """See ``Table``."""
        return vars(self).get("rows_GP", vars(self)["_rows"])
