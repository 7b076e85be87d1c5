"""The rows of each client's neighbours, one by one. D is the largest number of neighbours, plus one."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.broadcast_table import Table
from raysim._clients.rows.gossip_mixing import Mixing


class Neighbours(NamedTuple):
    """What a block's clients have received. Each client comes first itself, then its neighbours by increasing id.

    A client with fewer neighbours than others is padded with its own row and id, and the weight 0.

    Args:
        rows_CDP: the rows.
        weight_CD: their weights in the mixing matrix.
        ids_CD: whose they are, int64.
    """

    rows_CDP: Tensor
    weight_CD: Tensor
    ids_CD: Tensor


@dataclass(frozen=True)
class SentRows(Table):
    """The rows that clients have sent their neighbours, by increasing id; they cost nothing to pass on.

    They are [N, P], or [N, D, P] with a row for the sender itself and then one for each of its receivers.
    """

    mixing: Mixing = field(kw_only=True)

    def received_by(self, ids_C: np.ndarray) -> Neighbours:
        """Return copies of the rows that these clients have received."""
        whole = self.mixing
        receiver_E = np.repeat(whole.ids_C, np.diff(whole.start_C))
        D = 1 + int(np.bincount(receiver_E[receiver_E != whole.neighbour_E]).max(initial=0))
        ids_CD = np.repeat(ids_C[:, None], D, 1)
        weight_CD = np.zeros(ids_CD.shape, np.float32)
        nth_CD = np.zeros(ids_CD.shape, np.int64)
        nth_E = _number_receivers(whole.neighbour_E, receiver_E) if self.rows_GP.dim() == 3 else None
        for c, place in enumerate(whole.ids_C.searchsorted(ids_C)):
            edges = slice(whole.start_C[place], whole.start_C[place + 1])
            is_other_K = whole.neighbour_E[edges] != ids_C[c]
            slot_K = np.cumsum(is_other_K) * is_other_K
            ids_CD[c, slot_K] = whole.neighbour_E[edges]
            weight_CD[c, slot_K] = whole.weight_E[edges]
            if nth_E is not None:
                nth_CD[c, slot_K] = nth_E[edges]
        put = lambda array: torch.from_numpy(array).to(self.rows_GP.device)
        sender_CD = put(whole.ids_C.searchsorted(ids_CD))
        rows_CDP = self.rows_GP[sender_CD] if nth_E is None else self.rows_GP[sender_CD, put(nth_CD)]
        return Neighbours(rows_CDP, put(weight_CD), put(ids_CD))


def _number_receivers(sender_E: np.ndarray, receiver_E: np.ndarray) -> np.ndarray:
    """Return each edge's place among those of its sender, from 1 by increasing receiver; 0 for a loop."""
    others = np.flatnonzero(sender_E != receiver_E)
    order = others[np.lexsort((receiver_E[others], sender_E[others]))]
    nth_E = np.zeros(len(sender_E), np.int64)
    nth_E[order] = 1 + np.arange(len(order)) - sender_E[order].searchsorted(sender_E[order])
    return nth_E
