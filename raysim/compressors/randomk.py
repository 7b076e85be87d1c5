"""Random sparsification."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

import torch
from pydantic import Field as Limits
from torch import Tensor

from raysim._core import streams
from raysim._exchange.channel.message_bit_packing import FLOAT, Code, Field
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor
from raysim.compressors.exact_topk import topk_positions


@dataclass(frozen=True)
class RandomK(Compressor):
    """Random-k: k = max(1, round(fraction P)) random numbers of a row are sent, and all others become zero.

    Every client draws new positions in every round, from a seed that the receiver knows, so positions are not sent.
    Scaled, C(x) = (P/k) x at these positions, which is unbiased with E||C(x) - x||² = (P/k - 1) ||x||². Unscaled, it
    is a biased contraction with E||C(x) - x||² = (1 - k/P) ||x||², as ``Feedback`` needs.

    A row takes 32 k bits.

    Paper: Stich, Cordonnier, Jaggi, Sparsified SGD with Memory, 2018, https://arxiv.org/abs/1809.07599; Wangni, Wang,
    Liu, Zhang, Gradient Sparsification for Communication-Efficient Distributed Optimization, 2018,
    https://arxiv.org/abs/1710.09854.

    Args:
        fraction: the share of numbers to send, in (0, 1].
        scaled: multiply received numbers by P/k.
    """

    example_fields = ({"fraction": 0.25}, {"fraction": 0.25, "scaled": False}, {"fraction": 1.0})

    fraction: Annotated[float, Limits(gt=0, le=1)]
    scaled: bool = True

    @property
    def sends_every_number(self) -> bool:  # type: ignore[override]  # it depends on a field
        """True if it keeps the whole row."""
        return self.fraction == 1

    @property
    def unbiased(self) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride]
        """True if numbers are scaled."""
        return self.scaled

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Return the numbers at the drawn positions, in increasing order."""
        return {"values": Field(rows_CP.gather(1, self._draw_positions(sender, rows_CP.shape[1])))}

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Put the numbers at their positions, which are drawn again; others are zero."""
        values_Ck = code["values"].values
        P = sum(s.numel() for s in sender.shapes)
        rows_CP = values_Ck.new_zeros(len(values_Ck), P)
        return rows_CP.scatter_(1, self._draw_positions(sender, P), values_Ck * self._unbiasing_factor(P))

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, float]:
        """Encode and decode in place, drawing positions once."""
        P = rows_CP.shape[1]
        at_Ck = self._draw_positions(sender, P)
        values_Ck = rows_CP.gather(1, at_Ck).mul_(self._unbiasing_factor(P))
        return rows_CP.zero_().scatter_(1, at_Ck, values_Ck), float(FLOAT * self._number_kept(P))

    def error(self, shapes: list[torch.Size]) -> float:
        """Return P/k - 1 if scaled, else 1 - k/P."""
        P = sum(s.numel() for s in shapes)
        return P / self._number_kept(P) - 1 if self.scaled else 1 - self._number_kept(P) / P

    def _number_kept(self, P: int) -> int:
        return max(1, round(self.fraction * P))

    def _unbiasing_factor(self, P: int) -> float:
        return P / self._number_kept(P) if self.scaled else 1.0

    def _draw_positions(self, sender: Sender, P: int) -> Tensor:
        """Return the positions of the k largest of P random integers, [C, k]."""
        return topk_positions(
            sender.key("positions"), lambda key_C: streams.bits(key_C, P), P, self._number_kept(P)
        )
