"""Each client's position in its examples, if it resumes where its last round stopped (``Local.keeps_place``)."""

from __future__ import annotations

import numpy as np
import torch
from torch import Tensor

from raysim._clients.client_state import ClientState
from raysim._core import streams

PLACE = "place in examples"
"""Name of the rows with a client's last round, its steps before that round, and its steps after it."""


def advance_step_counters(
    state: ClientState, round_C: np.ndarray, steps_C: np.ndarray, device: torch.device, phase: str = ""
) -> np.ndarray:
    """Return the steps that each client took in its earlier rounds, [C], and note those of this round.

    All exchanges of a round get the same answer, and so the same batches. A named phase counts its own steps.
    Clients that share the training set count examples in place of steps.
    """
    rows_C3 = state.rows(PLACE + phase, torch.tensor([-1, 0, 0], device=device))
    last_C, before_C, after_C = rows_C3.cpu().numpy().T
    before_C = np.where(last_C == round_C, before_C, after_C)
    now_C3 = np.stack([round_C, before_C, before_C + steps_C], 1)
    # Writing this twice does no harm, so it is hidden from ``ClientState.changed``, and the block may begin again.
    rows_C3.data.copy_(torch.from_numpy(now_C3))
    return before_C


def epoch_shuffle_keys(seed: int, ids_C: np.ndarray, purpose: str = "") -> Tensor:
    """Return keys for the orders of the clients' epochs, which are the same in all rounds: [C], on the CPU."""
    return streams.key(seed, "across rounds", torch.from_numpy(ids_C), purpose)
