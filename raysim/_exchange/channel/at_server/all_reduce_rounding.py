"""Quantises the sum of an all-reduce again, since it travels back in the same format as the clients' messages.

Each client sends every other one a piece of its message. That client adds the pieces in float32, rounds their sum, and
sends it to all. Rounding the whole sum at once gives the same, so the simulator does that.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._core import streams
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor


class Encoded(NamedTuple):
    """How the rows of an exchange are written.

    Args:
        compressor: writes the message.
        shapes: of the parameters that it is given, which are the first columns of a row.
    """

    compressor: Compressor
    shapes: list[torch.Size]


def quantise_sums_in_place(
    sums: list[Tensor], encoded: Encoded, key: Tensor, population: tuple[int, int], round: int
) -> None:
    """Round sums [..., P] in place. Columns after those of the shapes are running statistics, and stay.

    Args:
        sums: the sums of the clients' messages.
        encoded: the format of the sums.
        key: a random key of this exchange.
        population: see ``Sender``.
        round: from 0.
    """
    width = sum(shape.numel() for shape in encoded.shapes)
    for p, total in enumerate(sums):
        for place in np.ndindex(*total.shape[:-1]):
            row_1P = total[place][None, :width]
            key_1 = streams.key(key, p, *place).reshape(1).to(total.device)
            sender = Sender(
                np.array([-1]), key_1, _fresh_compressor_state, encoded.shapes, population, round=round
            )
            rounded_1P, _ = encoded.compressor.apply(row_1P.clone(), sender)
            row_1P.copy_(rounded_1P)


def _fresh_compressor_state(name: str, fill_P: Tensor) -> Tensor:
    return fill_P.clone().reshape(1, -1)
