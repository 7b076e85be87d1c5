"""The updates that clients sent in a round, kept until the server's step is known (see ``message_recorder.py``)."""

from __future__ import annotations

import math

import torch
from torch import Tensor

from raysim._core.common.safe_norms import SHORT

Task = tuple[int, int]
"""A client, and the round whose random numbers it uses: an asynchronous client may finish twice in a round."""


class SentUpdates:
    """The last row as long as the model that each client of one process sent in a round."""

    def __init__(self) -> None:
        self._round = -1
        self._sent: dict[Task, tuple[float, Tensor | None]] = {}

    def add(self, round: int, tasks: list[Task], rows_CP: Tensor, whole: bool) -> None:
        """Keep the norms of these rows and, if ``whole``, a copy of the rows in the worker's memory."""
        if round != self._round:
            self._round, self._sent = round, {}
        norms = torch.linalg.vector_norm(rows_CP, dim=1, dtype=torch.float64).tolist()
        rows = list(rows_CP.to("cpu", copy=True)) if whole else [None] * len(norms)
        self._sent |= dict(zip(tasks, zip(norms, rows, strict=True), strict=True))

    def norms_and_cosines(
        self, round: int, tasks: list[Task], step_P: Tensor
    ) -> tuple[list[float], list[float]]:
        """Norm and cosine with ``step_P`` of what each client sent; NaN for one that sent no such row."""
        sent = self._sent if round == self._round else {}
        entries = [sent.get(task, (math.nan, None)) for task in tasks]
        step_P = step_P.cpu()
        length = float(torch.linalg.vector_norm(step_P, dtype=torch.float64))
        return [norm for norm, _ in entries], [cosine(row, norm, step_P, length) for norm, row in entries]


def cosine(row_P: Tensor | None, norm: float, step_P: Tensor, length: float) -> float:
    """Cosine of the angle between a row and the server's step, from both and their norms; NaN if one has no length."""
    if row_P is None or not norm * length or not math.isfinite(norm * length):
        return math.nan
    if not SHORT**2 < norm * length < SHORT**-2:  # products would vanish or overflow in float32
        row_P = row_P.double()
    return float((row_P * step_P).sum(dtype=torch.float64)) / (norm * length)
