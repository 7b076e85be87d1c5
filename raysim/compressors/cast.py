"""Floats of 16 bits."""

from __future__ import annotations

import warnings
from dataclasses import dataclass
from typing import Literal

import torch
from torch import Tensor

from raysim._core.warning_categories import TrainingWarning
from raysim._exchange.channel.message_bit_packing import Code, Field
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor

BITS = 16
TYPES = {"bfloat16": torch.bfloat16, "float16": torch.float16}
OVERFLOW = 65520.0  # halfway between the largest float16 and 2^16
SMALLEST_NORMAL = 2.0**-14


@dataclass(frozen=True)
class Cast(Compressor):
    """Each number is rounded to the nearest float of 16 bits, ties to even, as by ``Tensor.to``.

    "bfloat16" has the range of float32 and 8 significant bits: ||C(x) - x|| ≤ 2⁻⁸ ||x||.

    "float16" has 11 significant bits, but a small range, and nothing is scaled. Magnitudes from 65,520 on become
    infinite, those below 2⁻¹⁴ lose digits, and those up to 2⁻²⁵ become zero. A run warns if a number overflows, or if
    all numbers of a message are below 2⁻¹⁴.

    A number takes 16 bits. With ``Devices.collectives`` the sum of the messages is rounded in the same way.

    Paper: none; the formats of ``bf16_compress_hook`` and ``fp16_compress_hook`` in PyTorch's data-parallel training.

    Args:
        format: "bfloat16" or "float16".
    """

    quantises = True

    format: Literal["bfloat16", "float16"] = "bfloat16"

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Return the bits of each float."""
        signed_CP = self._round_to_16_bits(rows_CP).view(torch.int16).to(torch.int32)
        return {"floats": Field(signed_CP.bitwise_and_(0xFFFF), BITS)}

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Return the floats with these bits."""
        return code["floats"].values.to(torch.int16).view(TYPES[self.format]).float()

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, float]:
        """Encode and decode at once, without integers."""
        return rows_CP.copy_(self._round_to_16_bits(rows_CP)), float(BITS * rows_CP.shape[1])

    def error(self, shapes: list[torch.Size]) -> float:
        """Return 2⁻¹⁶ for bfloat16, and 1 for float16, in which a whole row may become zero."""
        return 2.0**-16 if self.format == "bfloat16" else 1.0

    def for_sums(self) -> Compressor:
        """Sums travel in the same format."""
        return self

    def _round_to_16_bits(self, rows_CP: Tensor) -> Tensor:
        if self.format == "float16":
            _warn_of_float16_range(rows_CP)
        return rows_CP.to(TYPES[self.format])


def _warn_of_float16_range(rows_CP: Tensor) -> None:
    """Warn of rows that float16 cannot hold. Those that are not finite have another cause."""
    largest_C = rows_CP.abs().amax(1).cpu()
    if ((largest_C >= OVERFLOW) & largest_C.isfinite()).any():
        what = "numbers above 65,504, which become infinite"
    elif ((largest_C > 0) & (largest_C < SMALLEST_NORMAL)).any():
        what = "only numbers below 6.1e-05, which lose digits or become zero"
    else:
        return
    warnings.warn(
        f"A message in float16 has {what}. Use Cast with the format bfloat16.", TrainingWarning, stacklevel=2
    )
