"""QSGD: random rounding to a few levels."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Annotated, ClassVar, Literal

import torch
from pydantic import Field as Limits
from torch import Tensor

from raysim._core import streams
from raysim._core.plugin import Count
from raysim._exchange.channel.message_bit_packing import FLOAT, Code, Field
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor


@dataclass(frozen=True)
class QSGD(Compressor):
    """QSGD: each number v_j of a bucket v becomes ||v|| sign(v_j) ξ_j, with ξ_j one of the levels 0, 1/s, ..., 1.

    With l = ⌊s |v_j| / ||v||⌋, ξ_j = (l + 1)/s with probability s |v_j| / ||v|| - l, else l/s, which is unbiased. A
    bucket is d consecutive numbers of a row. ||v|| is its Euclidean norm, or its largest magnitude, which loses less
    if the magnitudes are similar.

    With the Euclidean norm E||C(x) - x||² ≤ c ||x||², with c = d/(4s²) for d ≤ 4s² and √d/s - 1 beyond, never above
    the paper's min(d/s², √d/s). With the maximum c = ½ (√(1 + (d - 1)/s²) - 1). The second and third bounds are tight
    for buckets in which all numbers, or all but one, have a certain magnitude.

    A number takes 1 + ⌈log₂(s + 1)⌉ bits, and each bucket 32 more. The paper's variable-length code, which is shorter
    if most levels are zero, is not used.

    Paper: Alistarh, Grubic, Li, Tomioka, Vojnovic, QSGD: Communication-Efficient SGD via Gradient Quantization and
    Encoding, 2017, https://arxiv.org/abs/1610.02132.

    Args:
        levels: s, the levels above zero, 1 to 32767. 1 leaves only sign or zero; 127 takes one byte per number.
        bucket: d, the numbers that share a norm, at least 1; None uses the whole row.
        norm: "l2" for the Euclidean norm, "max" for the largest magnitude.
    """

    quantises = True
    unbiased: ClassVar[bool] = True
    example_fields = (
        {"levels": 1, "bucket": None},
        {"levels": 4, "bucket": 16},
        {"levels": 127},
        {"levels": 1, "bucket": None, "norm": "max"},
        {"levels": 5, "bucket": 10, "norm": "max"},
    )

    levels: Annotated[int, Limits(ge=1, le=32767)]
    bucket: Count | None = 512
    norm: Literal["l2", "max"] = "l2"

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Return each bucket's norm, and each number's sign and level."""
        norm_CB, level_CBd = self._quantise_to_levels(rows_CP, sender)
        level_CP = level_CBd.flatten(1)[:, : rows_CP.shape[1]]
        return {
            "norms": Field(norm_CB),
            "negative": Field(level_CP < 0, 1),
            "levels": Field(level_CP.abs().to(torch.int32), self._bits),
        }

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Return ||v|| sign level / s."""
        sign_CP = code["negative"].values.to(torch.float32).mul_(-2).add_(1)
        level_CBd = self._split_into_buckets(sign_CP.mul_(code["levels"].values))
        return self._values(code["norms"].values, level_CBd)[:, : sign_CP.shape[1]].contiguous()

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, float]:
        """Encode and decode at once, without converting signs and levels to integers."""
        P = rows_CP.shape[1]
        norm_CB, level_CBd = self._quantise_to_levels(rows_CP, sender)
        bits = FLOAT * norm_CB.shape[1] + (1 + self._bits) * P
        return rows_CP.copy_(self._values(norm_CB, level_CBd)[:, :P]), float(bits)

    def error(self, shapes: list[torch.Size]) -> float:
        """Return the factor c of the longest bucket."""
        d, s = self._bucket_size(sum(shape.numel() for shape in shapes)), self.levels
        if self.norm == "max":
            return (math.sqrt(1 + (d - 1) / s**2) - 1) / 2
        return d / (4 * s**2) if d <= 4 * s**2 else math.sqrt(d) / s - 1

    @property
    def _bits(self) -> int:
        return math.ceil(math.log2(self.levels + 1))

    def _quantise_to_levels(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor]:
        """Return norms [C, B], and signed levels as floats [C, B, d]."""
        P = rows_CP.shape[1]
        level_CBd = self._split_into_buckets(rows_CP).abs_()
        norm_CB = level_CBd.amax(2) if self.norm == "max" else _bucket_norms(level_CBd)
        level_CBd.div_(torch.where(norm_CB > 0, norm_CB, 1).unsqueeze(2)).mul_(self.levels)
        level_CP = level_CBd.flatten(1)[:, :P].clamp_(max=self.levels)
        draw_CP = streams.uniform(sender.key("rounding"), P)
        up_CP = draw_CP.neg_().add_(level_CP.frac()).ceil_()  # draw < fraction, as 0 or 1
        level_CP.floor_().add_(up_CP).mul_(rows_CP.sign())
        return norm_CB, level_CBd

    def _values(self, norm_CB: Tensor, level_CBd: Tensor) -> Tensor:
        """Convert levels to numbers in place, including the padding of the last bucket."""
        return level_CBd.div_(self.levels).mul_(norm_CB.unsqueeze(2)).flatten(1)

    def _bucket_size(self, P: int) -> int:
        return P if self.bucket is None else min(self.bucket, P)

    def _split_into_buckets(self, rows_CP: Tensor) -> Tensor:
        """Return a copy of the rows in buckets [C, B, d], the last one padded with zeros."""
        P = rows_CP.shape[1]
        d = self._bucket_size(P)
        copy_CP = rows_CP.new_zeros(len(rows_CP), -(-P // d) * d)
        copy_CP[:, :P] = rows_CP
        return copy_CP.unflatten(1, (-1, d))


def _bucket_norms(size_CBd: Tensor) -> Tensor:
    """Return Euclidean norms; float64 avoids underflow in the squares."""
    return torch.linalg.vector_norm(size_CBd, dim=2, dtype=torch.float64).to(torch.float32)
