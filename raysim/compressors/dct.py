"""The discrete cosine transform of each tile, before another compressor."""

from __future__ import annotations

import functools
import math
from dataclasses import dataclass, replace

import torch
from torch import Tensor

from raysim._core.machine import mmap_tensor_pool
from raysim._core.plugin import Count
from raysim._exchange.channel.message_bit_packing import Code
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor, InBasis, for_sums
from raysim.compressors.tiles import iter_layer_tilings

ROUNDING = 2.0**-20


@dataclass(frozen=True)
class DCT(InBasis):
    """Compresses the cosine coefficients of each tile in place of its numbers: T⁻¹ C(T x).

    T is the orthonormal DCT-II along both sides of each tile, cut as in ``TileTopK``. For a side of n numbers,
    (T x)_j = √((2 - [j = 0]) / n) Σ_i x_i cos(π (i + 1/2) j / n). The coefficients take the places of the tile's
    numbers, so ``DCT(TileTopK(k=32))`` sends the 32 largest of each tile if both have the same ``tile``.

    T keeps lengths, so the bits and the error are those of C. A number that comes back below 2⁻²⁰ of the largest
    in its tile is rounding, and is set to zero.

    Paper: Peng, Quesnelle, Kingma, DeMo: Decoupled Momentum Optimization, 2024, https://arxiv.org/abs/2411.19870.

    Args:
        compressor: C, the compressor of the coefficients.
        tile: longest side of a tile, at least 1.
    """

    example_fields = (
        {"compressor": {"name": "TileTopK", "k": 3}},
        {"compressor": {"name": "TopK", "fraction": 0.2}, "tile": 4},
    )

    compressor: Compressor
    tile: Count = 64

    @property
    def remembers(self) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride]
        """True if C does."""
        return self.compressor.remembers

    def cautions(self, shapes: list[torch.Size]) -> list[str]:
        """Those of C."""
        return self.compressor.cautions(shapes)

    def error(self, shapes: list[torch.Size]) -> float | None:
        """That of C."""
        return self.compressor.error(shapes)

    def for_sums(self) -> Compressor | None:
        """That of C, on the coefficients of the sum."""
        inner = for_sums(self.compressor)
        return None if inner is None else replace(self, compressor=inner)

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Compress the coefficients."""
        return self.compressor.encode(self.turn(mmap_tensor_pool.copy(rows_CP), sender.shapes), sender)

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Decode the coefficients, and transform them back."""
        return self.turn(
            mmap_tensor_pool.copy(self.compressor.decode(code, sender)), sender.shapes, back=True
        )

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Encode and decode in the memory of the rows."""
        sent_CP, bits = self.compressor.apply(self.turn(rows_CP, sender.shapes), sender)
        return self.turn(sent_CP, sender.shapes, back=True), bits

    def turn(self, rows_CP: Tensor, shapes: list[torch.Size], back: bool = False) -> Tensor:
        """Transform all tiles in place."""
        for layer_CP, tiles in iter_layer_tilings(rows_CP, shapes, self.tile):
            left = _dct_matrix(tiles.height, back, rows_CP.device)
            right = _dct_matrix(tiles.width, not back, rows_CP.device)
            # A copy for each client: the rounding of a product depends on its size and its address.
            for band in (band for bands in tiles.iter_tile_row_chunks(layer_CP) for band in bands):
                turned = band.clone(memory_format=torch.contiguous_format).view(-1, tiles.width) @ right
                if tiles.height > 1:
                    turned = torch.bmm(
                        left.expand(len(band), -1, -1), turned.view(len(band), tiles.height, -1)
                    )
                turned = turned.view_as(band)
                if back:  # a sign would turn the rounding of a zero into a whole step
                    size = turned.abs()
                    turned.mul_(size.ge_(size.amax(1, keepdim=True).amax(3, keepdim=True).mul_(ROUNDING)))
                band.copy_(turned)
        return rows_CP


@functools.lru_cache(maxsize=64)
def _dct_matrix(n: int, transposed: bool, device: torch.device) -> Tensor:
    """Return T for n numbers, or its transpose, which is its inverse."""
    i = torch.arange(n, dtype=torch.float64)
    t_nn = torch.cos(math.pi / n * (i + 0.5) * i[:, None]) * math.sqrt(2 / n)
    t_nn[0] /= math.sqrt(2)
    return (t_nn.T if transposed else t_nn).float().contiguous().to(device)
