"""A small decoder-only transformer that predicts the next token at every position."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import ClassVar, Literal

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from raysim._core.interfaces import Dataset, Model
from raysim._core.plugin import BelowOne, ConfigError, Count
from raysim.models.shapes import Layers, vocabulary

Positions = Literal["rotary", "learned"]
SPREAD = 0.02  # standard deviation of initial weights, as in GPT-2
BASE = 10_000.0  # base of the wavelengths in rotary positions


@dataclass(frozen=True)
class Transformer(Model):
    """A decoder of pre-norm blocks, each with causal self-attention and an MLP with GELU, both residual.

    x + Attention(LayerNorm(x)), then x + MLP(LayerNorm(x)). The output layer shares its weights with the embedding.

    Paper: Radford, Wu, Child, Luan, Amodei, Sutskever, Language Models are Unsupervised Multitask Learners, 2019,
    https://cdn.openai.com/better-language-models/language_models_are_unsupervised_multitask_learners.pdf; rotary
    positions from Su, Lu, Pan, Murtadha, Wen, Liu, RoFormer: Enhanced Transformer with Rotary Position Embedding, 2021,
    https://arxiv.org/abs/2104.09864

    Args:
        width: size of a token's representation.
        layers: number of blocks.
        heads: number of attention heads, a divisor of ``width``.
        positions: "rotary" rotates queries and keys by their positions; "learned" adds an embedding of each position,
            up to the length of the data's sequences.
        dropout: dropout probability for each block's residual branch.
    """

    stores_attention: ClassVar[bool] = True

    width: Count = 64
    layers: Layers = 2
    heads: Count = 4
    positions: Positions = "rotary"
    dropout: BelowOne = 0.0

    def check(self) -> None:
        """Require heads of equal width, which must be even for rotary positions."""
        if self.width % self.heads:
            raise ConfigError(
                f"Transformer.heads must divide width {self.width}, got {self.heads}. Set "
                f"heads={math.gcd(self.heads, self.width)}."
            )
        if self.positions == "rotary" and self.width // self.heads % 2:
            raise ConfigError(
                f"Transformer.positions 'rotary' needs heads of even width, but each of the {self.heads} heads has "
                f"width {self.width // self.heads}. Use a width that is an even multiple of heads, or positions "
                "'learned'."
            )

    def build(self, data: Dataset) -> nn.Module:
        """Build a network from tokens [B, length] to logits [B, length, vocabulary]."""
        return _Decoder(vocabulary(data, "Transformer"), data.x_train.shape[1], self)


class _Decoder(nn.Module):
    """Embedding, blocks, logits."""

    def __init__(self, tokens: int, length: int, sizes: Transformer) -> None:
        super().__init__()
        self.embedding = nn.Embedding(tokens, sizes.width)
        self.position = nn.Embedding(length, sizes.width) if sizes.positions == "learned" else None
        self.blocks = nn.ModuleList(_Block(sizes) for _ in range(sizes.layers))
        self.norm = nn.LayerNorm(sizes.width)
        for name, p in self.named_parameters():
            if p.dim() > 1:  # residual outputs start smaller with more blocks, as in GPT-2
                added = name.endswith(("attention.output.weight", "mlp.2.weight"))
                nn.init.normal_(p, std=SPREAD / math.sqrt(2 * sizes.layers) if added else SPREAD)
            elif name.endswith("bias"):
                nn.init.zeros_(p)

    def forward(self, tokens: Tensor) -> Tensor:
        """Return logits of the next token at every position."""
        x_BLW = self.embedding(tokens)
        if self.position is not None:
            x_BLW = x_BLW + self.position.weight[: tokens.shape[1]]
        for block in self.blocks:
            x_BLW = block(x_BLW)
        return F.linear(self.norm(x_BLW), self.embedding.weight)


class _Block(nn.Module):
    """Attention, followed by an MLP on each position."""

    def __init__(self, sizes: Transformer) -> None:
        super().__init__()
        width = sizes.width
        self.norms = nn.ModuleList([nn.LayerNorm(width), nn.LayerNorm(width)])
        self.attention = _Attention(width, sizes.heads, rotary=sizes.positions == "rotary")
        self.mlp = nn.Sequential(nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width))
        self.dropout = nn.Dropout(sizes.dropout)

    def forward(self, x_BLW: Tensor) -> Tensor:
        """Apply both parts with residual connections."""
        x_BLW = x_BLW + self.dropout(self.attention(self.norms[0](x_BLW)))
        return x_BLW + self.dropout(self.mlp(self.norms[1](x_BLW)))


class _Attention(nn.Module):
    """Causal self-attention of H heads with D numbers each: softmax(Q K^T / sqrt(D)) V."""

    def __init__(self, width: int, heads: int, rotary: bool) -> None:
        super().__init__()
        self.heads = heads
        self.rotary = rotary
        self.qkv = nn.Linear(width, 3 * width)
        self.output = nn.Linear(width, width)

    def forward(self, x_BLW: Tensor) -> Tensor:
        """Attend to each position and those before it."""
        B, L, W = x_BLW.shape
        query, key, value = self.qkv(x_BLW).view(B, L, 3, self.heads, W // self.heads).permute(2, 0, 3, 1, 4)
        if self.rotary:
            query = apply_rotary(query)
            key = apply_rotary(key)
        later_LL = torch.ones(L, L, dtype=torch.bool, device=x_BLW.device).triu(1)
        score_BHLL = (query / math.sqrt(query.shape[-1])) @ key.mT
        # Written out, as torch has no fused attention for a stack of clients on a CPU.
        mixed_BHLD = score_BHLL.masked_fill(later_LL, -torch.inf).softmax(-1) @ value
        return self.output(mixed_BHLD.transpose(1, 2).reshape(B, L, W))


def apply_rotary(x_BHLD: Tensor) -> Tensor:
    """Rotate pairs (x_i, x_{i + D/2}) by position * 10000^(-2i/D), so that products depend only on distances."""
    L, D = x_BHLD.shape[-2:]
    wavelength = BASE ** (-torch.arange(0, D, 2, device=x_BHLD.device) / D)
    angle_LD = torch.arange(L, device=x_BHLD.device)[:, None] * wavelength
    cos = angle_LD.cos().to(x_BHLD.dtype)
    sin = angle_LD.sin().to(x_BHLD.dtype)
    a, b = x_BHLD.chunk(2, -1)
    return torch.cat([a * cos - b * sin, b * cos + a * sin], -1)
