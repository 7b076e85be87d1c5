"""Top-k sparsification."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Annotated

import torch
from pydantic import Field as Limits
from torch import Tensor

from raysim._clients.rows.elementwise import set_to_zero
from raysim._exchange.channel.message_bit_packing import FLOAT, Code, Field
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor
from raysim.compressors.exact_topk import magnitude_sort_keys, topk_positions
from raysim.compressors.layers import layer_widths


@dataclass(frozen=True)
class TopK(Compressor):
    """Top-k: the k largest numbers of a row by magnitude are sent, others become zero; k = max(1, round(fraction P)).

    Ties go to the lower positions. This is a contraction, ||C(x) - x||² ≤ (1 - k/P) ||x||². With ``per_layer`` each
    parameter tensor has its own k, from its n numbers, and the smallest k/n replaces k/P.

    A row takes k (32 + ⌈log₂ P⌉) bits for the numbers and their positions, or 32 P for the full row if that is less;
    with ``per_layer`` the same for each layer.

    Paper: Stich, Cordonnier, Jaggi, Sparsified SGD with Memory, 2018, https://arxiv.org/abs/1809.07599; Aji,
    Heafield, Sparse Communication for Distributed Gradient Descent, 2017, https://arxiv.org/abs/1704.05021.

    Args:
        fraction: the share of numbers to send, in (0, 1].
        per_layer: apply the share to each layer instead of the whole row.
    """

    example_fields = (
        {"fraction": 0.01},
        {"fraction": 0.2},
        {"fraction": 0.2, "per_layer": True},
        {"fraction": 0.9},
        {"fraction": 1.0},
    )

    fraction: Annotated[float, Limits(gt=0, le=1)]
    per_layer: bool = False

    @property
    def sends_every_number(self) -> bool:  # type: ignore[override]  # it depends on a field
        """True if it keeps the whole row."""
        return self.fraction == 1

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Return the largest numbers of each row or layer and their positions, in increasing order."""
        code: Code = {}
        for i, layer_CP in enumerate(rows_CP.split(layer_widths(sender.shapes, self.per_layer), 1)):
            width = layer_CP.shape[1]
            at_Ck = self._largest(layer_CP)
            values_Ck = layer_CP.gather(1, at_Ck)
            if _is_dense_cheaper(at_Ck.shape[1], width):
                values_Ck = torch.zeros_like(layer_CP).scatter_(1, at_Ck, values_Ck)
            else:
                code[f"positions.{i}"] = Field(at_Ck, position_bits(width))
            code[f"values.{i}"] = Field(values_Ck)
        return code

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Put the numbers at their positions; others are zero."""
        widths = layer_widths(sender.shapes, self.per_layer)
        first = code["values.0"].values
        rows_CP = first.new_zeros(len(first), sum(widths))
        for i, layer_CP in enumerate(rows_CP.split(widths, 1)):
            values = code[f"values.{i}"].values
            if f"positions.{i}" in code:
                layer_CP.scatter_(1, code[f"positions.{i}"].values, values)
            else:
                layer_CP.copy_(values)
        return rows_CP

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, float]:
        """Set all but the largest numbers to zero, in place."""
        for layer_CP in rows_CP.split(layer_widths(sender.shapes, self.per_layer), 1):
            at_Ck = self._largest(layer_CP)
            values_Ck = layer_CP.gather(1, at_Ck)
            layer_CP.zero_().scatter_(1, at_Ck, values_Ck)
        return rows_CP, self._bits(sender.shapes)

    def split(self, rows_CP: Tensor, spare_CP: Tensor, sender: Sender) -> tuple[Tensor, float]:
        """Move the largest numbers to the other memory and set them to zero, which needs no subtraction."""
        widths = layer_widths(sender.shapes, self.per_layer)
        set_to_zero(spare_CP)
        for layer_CP, sent_CP in zip(rows_CP.split(widths, 1), spare_CP.split(widths, 1), strict=True):
            at_Ck = self._largest(layer_CP)
            sent_CP.scatter_(1, at_Ck, layer_CP.gather(1, at_Ck))
            layer_CP.scatter_(1, at_Ck, 0.0)
        return spare_CP, self._bits(sender.shapes)

    def error(self, shapes: list[torch.Size]) -> float:
        """1 - k/P, the largest of all layers."""
        return max(1 - kept(self.fraction, width) / width for width in layer_widths(shapes, self.per_layer))

    def _largest(self, layer_CP: Tensor) -> Tensor:
        width = layer_CP.shape[1]
        return topk_positions(layer_CP, magnitude_sort_keys, width, kept(self.fraction, width))

    def _bits(self, shapes: list[torch.Size]) -> float:
        bits = 0
        for width in layer_widths(shapes, self.per_layer):
            k = kept(self.fraction, width)
            bits += FLOAT * width if _is_dense_cheaper(k, width) else k * (FLOAT + position_bits(width))
        return float(bits)


def kept(fraction: float, width: int) -> int:
    """Return k for a row or layer of this width."""
    return max(1, round(fraction * width))


def position_bits(width: int) -> int:
    """Return the bits for one of ``width`` positions."""
    return max(1, math.ceil(math.log2(width)))


def _is_dense_cheaper(k: int, width: int) -> bool:
    """Return whether sending all numbers takes no more bits than k numbers with positions."""
    return k * (FLOAT + position_bits(width)) >= FLOAT * width
