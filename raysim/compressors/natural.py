"""Natural compression: numbers are rounded to powers of two."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import Tensor

from raysim._core import streams
from raysim._exchange.channel.message_bit_packing import Code, Field
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor

MANTISSA = 23  # bits of a float32's mantissa, below eight bits of exponent and the sign
INFINITE = 0xFF << MANTISSA


@dataclass(frozen=True)
class Natural(Compressor):
    """Natural compression: each number is rounded randomly to one of the two nearest powers of two.

    For 2^a ≤ |x| < 2^(a+1): sign(x) 2^(a+1) with probability (|x| - 2^a) / 2^a, else sign(x) 2^a. It is unbiased,
    keeps zero and powers of two, and E||C(x) - x||² ≤ ||x||² / 8.

    For floats this is one addition: a random mantissa is added to the number's own, and the carry goes to the
    exponent. Numbers below 2^-126 become zero or 2^-126, which is unbiased too but without the bound. Numbers from
    2^127 on may become infinite.

    A number takes 9 bits, for sign and exponent.

    Paper: Horváth, Ho, Horváth, Sahu, Canini, Richtárik, Natural Compression for Distributed Deep Learning, 2019,
    https://arxiv.org/abs/1905.10988.
    """

    quantises = True
    unbiased: ClassVar[bool] = True
    sends_every_number: ClassVar[bool] = True

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Return signs and the exponents of floats."""
        return {
            "negative": Field(rows_CP < 0, 1),
            "exponents": Field((self._round_exponents(rows_CP, sender) >> MANTISSA).to(torch.uint8), 8),
        }

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Return floats with mantissa zero."""
        power_CP = (code["exponents"].values.to(torch.int32) << MANTISSA).view(torch.float32)
        return torch.where(code["negative"].values, -power_CP, power_CP)

    def error(self, shapes: list[torch.Size]) -> float:
        """Return 1/8, which is attained at 4/3 of a power of two."""
        return 1 / 8

    def _round_exponents(self, rows_CP: Tensor, sender: Sender) -> Tensor:
        """Return the magnitudes' bits as integers, of which only the exponent is rounded correctly."""
        # NaN would overflow in the sum:
        size_CP = (rows_CP.view(torch.int32) & 0x7FFFFFFF).clamp_(max=INFINITE)
        drawn_CP = streams.bits(sender.key("rounding"), rows_CP.shape[1]).to(torch.int32)
        return size_CP.add_(drawn_CP.bitwise_and_((1 << MANTISSA) - 1))
