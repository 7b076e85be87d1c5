"""Top-k sparsification in each tile of each parameter tensor."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

import torch
from pydantic import Field as Limits
from torch import Tensor

from raysim._core.machine import mmap_tensor_pool
from raysim._core.plugin import ConfigError, Count
from raysim._exchange.channel.message_bit_packing import FLOAT, Code, Field
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor
from raysim.compressors.exact_topk import magnitude_sort_keys, topk_positions
from raysim.compressors.tiles import Tiling, choose_tiling, iter_layer_tilings
from raysim.compressors.topk import kept, position_bits

VALUES = "values."


@dataclass(frozen=True)
class TileTopK(Compressor):
    """Top-k in tiles: the largest numbers by magnitude of each tile are sent, others become zero.

    Each parameter tensor is a matrix, its first axis by all others; a vector is one row. The sides of its tiles are the
    largest divisors of its sides up to ``tile``, so a side that is a large prime gives tiles of one row or column. Of a
    tile's n numbers, max(1, round(fraction n)) are sent, as in SparseLoCo's code, or min(k, n), as in DeMo's. Ties go
    to the lower positions.

    A tile takes ⌈log₂ n⌉ bits for each position, or a mask of n bits if that is less, or none if all numbers are sent.
    The numbers take 32 bits each, or what ``values`` makes of them.

    Paper: Peng, Quesnelle, Kingma, DeMo: Decoupled Momentum Optimization, 2024, https://arxiv.org/abs/2411.19870;
    Sarfi, Thérien, Lidin, Belilovsky, Communication Efficient LLM Pre-training with SparseLoCo, 2025,
    https://arxiv.org/abs/2508.15706.

    Args:
        fraction: the share of each tile's numbers to send, in (0, 1].
        k: how many numbers of each tile to send, at least 1, instead of ``fraction``.
        tile: longest side of a tile, at least 1.
        values: quantiser of the numbers that are sent, such as ``Bins``; those of a tensor are one layer to it. None
            sends them as they are.
    """

    example_fields = (
        {"fraction": 0.02},
        {"k": 3, "tile": 4},
        {"fraction": 0.5, "tile": 8, "values": "Bins"},
    )

    fraction: Annotated[float, Limits(gt=0, le=1)] | None = None
    k: Count | None = None
    tile: Count = 64
    values: Compressor | None = None

    def check(self) -> None:
        """Require one way to count, and a quantiser without memory."""
        if (self.fraction is None) == (self.k is None):
            got = "neither" if self.k is None else f"fraction={self.fraction} and k={self.k}"
            raise ConfigError(f"TileTopK needs either fraction or k, got {got}. Use one of them.")
        if self.values is not None and self.values.remembers:
            raise ConfigError(
                f"TileTopK.values is {type(self.values).__name__}, which would add the error of one position to "
                "another. Put it around TileTopK, and a quantiser such as Bins here."
            )

    @property
    def lengths_vary(self) -> bool:
        """True if those of the quantiser's messages do."""
        return super().lengths_vary or (self.values is not None and self.values.lengths_vary)

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Return the positions in each tile, in increasing order, and the numbers of all tiles."""
        positions, values_CK = self._largest(rows_CP, sender)
        code = {"values": Field(values_CK)}
        if self.values is not None:
            code = {
                VALUES + n: f
                for n, f in self.values.encode(values_CK, self._sender_for_values(sender)).items()
            }
        for i, (at_CTk, tiles) in enumerate(zip(positions, self._tilings(sender.shapes), strict=True)):
            if self._position_bits(tiles) == tiles.size:
                mask_CTn = at_CTk.new_zeros((*at_CTk.shape[:2], tiles.size), dtype=torch.bool)
                code[f"mask.{i}"] = Field(mask_CTn.scatter_(2, at_CTk, True).flatten(1), 1)
            elif self._position_bits(tiles):
                code[f"positions.{i}"] = Field(at_CTk.flatten(1), position_bits(tiles.size))
        return code

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Put the numbers at their positions; others are zero."""
        if self.values is None:
            values_CK = code["values"].values
        else:
            own = {n.removeprefix(VALUES): f for n, f in code.items() if n.startswith(VALUES)}
            values_CK = self.values.decode(own, self._sender_for_values(sender))
        C, positions = len(values_CK), []
        for i, tiles in enumerate(self._tilings(sender.shapes)):
            if f"mask.{i}" in code:
                at = code[f"mask.{i}"].values.reshape(-1, tiles.size).nonzero()[:, 1]
            elif f"positions.{i}" in code:
                at = code[f"positions.{i}"].values
            else:
                at = torch.arange(tiles.size, device=values_CK.device).repeat(C * tiles.number)
            positions.append(at.reshape(C, tiles.number, -1))
        rows_CP = mmap_tensor_pool.empty(values_CK, (C, sum(shape.numel() for shape in sender.shapes)))
        return rows_CP.zero_().scatter_(1, self._columns(positions, sender), values_CK)

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Write what is received into the rows."""
        at_CK, values_CK, bits = self._message(rows_CP, sender)
        return rows_CP.zero_().scatter_(1, at_CK, values_CK), bits

    def split(
        self, rows_CP: Tensor, spare_CP: Tensor, sender: Sender
    ) -> tuple[Tensor, Tensor | float | None]:
        """Subtract only at the positions that are sent."""
        at_CK, values_CK, bits = self._message(rows_CP, sender)
        rows_CP.scatter_(1, at_CK, rows_CP.gather(1, at_CK).sub_(values_CK))
        return spare_CP.zero_().scatter_(1, at_CK, values_CK), bits

    def error(self, shapes: list[torch.Size]) -> float | None:
        """1 - (1 - c) k/n for the tiles with the smallest k/n, where c is the quantiser's error."""
        c = 0.0 if self.values is None else self.values.error(self._sent_shapes(shapes))
        if c is None:
            return None
        return max(c, 1 - (1 - c) * min(self._number_kept(t) / t.size for t in self._tilings(shapes)))

    def _message(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor, Tensor | float]:
        """Return the columns that are sent, their numbers as they are received, and the bits."""
        positions, values_CK = self._largest(rows_CP, sender)
        plain, bits = float(FLOAT * values_CK.shape[1]), None
        if self.values is not None:
            values_CK, bits = self.values.apply(values_CK, self._sender_for_values(sender))
        places = sum(t.number * self._position_bits(t) for t in self._tilings(sender.shapes))
        return self._columns(positions, sender), values_CK, places + (plain if bits is None else bits)

    def _largest(self, rows_CP: Tensor, sender: Sender) -> tuple[list[Tensor], Tensor]:
        """Return each tensor's positions within its tiles, [C, tiles, k], and all their numbers."""
        C, positions, values = len(rows_CP), [], []
        for layer_CP, tiles in iter_layer_tilings(rows_CP, sender.shapes, self.tile):
            found = []
            for band in tiles.iter_tile_row_chunks(layer_CP):
                tiles_Tn = band.transpose(2, 3).reshape(-1, tiles.size)
                at_Tk = topk_positions(tiles_Tn, magnitude_sort_keys, tiles.size, self._number_kept(tiles))
                found.append(at_Tk.view(C, -1, at_Tk.shape[1]))
                values.append(tiles_Tn.gather(1, at_Tk).view(C, -1))
            positions.append(found[0] if len(found) == 1 else torch.cat(found, 1))
        return positions, torch.cat(values, 1)

    def _columns(self, positions: list[Tensor], sender: Sender) -> Tensor:
        """Convert positions within tiles to columns of a row, [C, K]."""
        columns, first = [], 0
        for at_CTk, tiles in zip(positions, self._tilings(sender.shapes), strict=True):
            corner_T1, offset_n = tiles.places(at_CTk.device)
            columns.append(offset_n.take(at_CTk).add_(corner_T1 + first).flatten(1))
            first += tiles.number * tiles.size
        return torch.cat(columns, 1)

    def _tilings(self, shapes: list[torch.Size]) -> list[Tiling]:
        return [choose_tiling(shape, self.tile) for shape in shapes if shape.numel()]

    def _number_kept(self, tiles: Tiling) -> int:
        return min(self.k or kept(self.fraction or 1, tiles.size), tiles.size)

    def _position_bits(self, tiles: Tiling) -> int:
        k = self._number_kept(tiles)
        return 0 if k == tiles.size else min(k * position_bits(tiles.size), tiles.size)

    def _sent_shapes(self, shapes: list[torch.Size]) -> list[torch.Size]:
        return [torch.Size([tiles.number * self._number_kept(tiles)]) for tiles in self._tilings(shapes)]

    def _sender_for_values(self, sender: Sender) -> Sender:
        return sender.within("values", self._sent_shapes(sender.shapes))
