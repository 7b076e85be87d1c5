"""A quantiser of a few bits, whose bins follow the mean and the deviation of each layer."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Annotated

import torch
from pydantic import Field as Limits
from torch import Tensor

from raysim._core.common.safe_norms import rescale_for_safe_norm
from raysim._core.machine import mmap_tensor_pool
from raysim._core.machine.portable_kernels import square_root
from raysim._core.plugin import Positive
from raysim._exchange.channel.message_bit_packing import Code, Field
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor
from raysim.compressors.exact_topk import PIECE
from raysim.compressors.layers import layer_widths


@dataclass(frozen=True)
class Bins(Compressor):
    """Each number is sent as one of B = 2^bits bins, and received as the mean of its layer's numbers in that bin.

    With the mean μ and the deviation σ of a layer's n numbers (σ² has the divisor n - 1), the bin of v is
    round((v - μ) B / (span σ)) + B/2, limited to 0..B-1. With the defaults that is round((v - μ) / (1.5 σ)) + 2, as
    in SparseLoCo's code: one bin around the mean, two below it and one above.

    The error's norm is at most the row's, but it is biased, and a zero becomes its bin's mean. So wrap it in
    ``Feedback``. A layer takes ``bits`` for each number, and 32 for each bin's mean.

    Paper: Sarfi, Thérien, Lidin, Belilovsky, Communication Efficient LLM Pre-training with SparseLoCo, 2025,
    https://arxiv.org/abs/2508.15706.

    Args:
        bits: bits for each number, 1 to 8.
        span: width of all bins together, in deviations, above 0.
    """

    quantises = True
    example_fields = ({}, {"bits": 3, "span": 4.0})

    bits: Annotated[int, Limits(ge=1, le=8)] = 2
    span: Positive = 6.0

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Return each number's bin, and the means of each layer's bins."""
        widths, means = layer_widths(sender.shapes), []
        bins_CP = torch.empty(rows_CP.shape, dtype=torch.uint8, device=rows_CP.device)
        for layer_Cn, bins_Cn in zip(rows_CP.split(widths, 1), bins_CP.split(widths, 1), strict=True):
            bins_Cn.copy_(self._bin_indices(layer_Cn))
            sum_CB, number_CB = layer_Cn.new_zeros((2, len(layer_Cn), 1 << self.bits), dtype=torch.float64)
            for values, bins in zip(_column_chunks(layer_Cn), _column_chunks(bins_Cn), strict=True):
                at = bins.long()
                sum_CB.scatter_add_(1, at, values.double())
                number_CB.scatter_add_(1, at, number_CB.new_ones(()).expand_as(at))
            means.append(sum_CB.div_(number_CB.clamp_(min=1)).float())
        return {"bins": Field(bins_CP, self.bits), "means": Field(torch.cat(means, 1))}

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Return the mean of each number's bin."""
        widths, bins_CP, means = layer_widths(sender.shapes), code["bins"].values, code["means"].values
        rows_CP = mmap_tensor_pool.empty(means, bins_CP.shape)
        layers = rows_CP.split(widths, 1), bins_CP.split(widths, 1), means.split(1 << self.bits, 1)
        for layer_Cn, bins_Cn, mean_CB in zip(*layers, strict=True):
            for values, bins in zip(_column_chunks(layer_Cn), _column_chunks(bins_Cn), strict=True):
                values.copy_(mean_CB.gather(1, bins.long()))
        return rows_CP

    def error(self, shapes: list[torch.Size]) -> float:
        """1, which the numbers 1 and -1 attain; normal numbers have about 0.2 with the defaults."""
        return 1.0

    def _bin_indices(self, layer_Cn: Tensor) -> Tensor:
        B, n = 1 << self.bits, layer_Cn.shape[1]
        measured = rescale_for_safe_norm(layer_Cn - layer_Cn.mean(1, keepdim=True), squared=True)
        factor_C1 = B / self.span * math.sqrt(max(n - 1, 0)) / square_root(measured.divisor)
        return measured.rows.mul_(factor_C1).round_().add_(B // 2).nan_to_num_().clamp_(0, B - 1)


def _column_chunks(layer_Cn: Tensor) -> tuple[Tensor, ...]:
    """Return a few columns at a time, for copies in 64 bits."""
    return layer_Cn.split(PIECE.get(layer_Cn.device.type, PIECE["cuda"]), 1)
