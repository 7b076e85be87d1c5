"""A decoder like Llama, sized by its width and depth."""

from __future__ import annotations

import math
from dataclasses import dataclass

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from raysim._core.interfaces import Dataset, Model
from raysim._core.plugin import ConfigError, Count
from raysim.models.shapes import Layers, vocabulary
from raysim.models.transformer import BASE, SPREAD

EPSILON = 1e-5  # added to the mean square in RMSNorm
WIDEST_HEAD, FEWEST_HEADS = 64, 4
MULTIPLE = 64  # of the hidden size, which suits GPUs


@dataclass(frozen=True)
class Decoder(Model):
    """A language model like Llama: RMSNorm, rotary positions, SwiGLU, no biases, and torch's fused attention.

    Each block computes x + Attention(RMSNorm(x)), then x + down(SiLU(gate(h)) * up(h)) with h = RMSNorm(x). The layers
    are named ``embedding``, ``blocks.0``, ``blocks.1``, ..., ``norm`` and ``head``. A block has about 12 width^2
    parameters; the embedding and the head have width times the vocabulary each. Matrices start as normal numbers with
    standard deviation 0.02, divided by sqrt(2 depth) for the two that add to x.

    A block's matrices are ``attention.query``, ``.key``, ``.value`` and ``.output``, and ``mlp.gate``, ``.up`` and
    ``.down``. With the same weights, the network computes what ``LlamaForCausalLM`` of transformers does. A step's
    logits take 4 bytes times the batch's tokens times the vocabulary, and training needs about three times that. If
    that is too much, lower ``Local.batch_size`` and raise ``Local.accumulate``.

    Paper: Touvron et al., LLaMA: Open and Efficient Foundation Language Models, 2023, https://arxiv.org/abs/2302.13971

    Args:
        width: size of a token's representation, an even number.
        depth: number of blocks.
        heads: number of attention heads, each of an even width; None for heads of width 64, or for at least four
            narrower ones if that does not fit.
        hidden: size of the MLP's hidden layer; None for 8/3 of the width, rounded up to a multiple of 64.
        tied: whether the embedding also computes the logits. There is no layer ``head`` then.
    """

    width: Count = 64
    depth: Layers = 2
    heads: Count | None = None
    hidden: Count | None = None
    tied: bool = False

    def check(self) -> None:
        """Require heads of equal and even width, since rotary positions turn pairs of numbers."""
        if self.width % 2:
            raise ConfigError(f"Decoder.width must be even, got {self.width}. Set width={self.width + 1}.")
        if self.heads and self.width % (2 * self.heads):
            raise ConfigError(
                f"Decoder.heads must cut width {self.width} into parts of an even size, got {self.heads}. Set "
                f"heads={math.gcd(self.heads, self.width // 2)}, or leave it out."
            )

    def build(self, data: Dataset) -> nn.Module:
        """Build a network from tokens [B, length] to logits [B, length, vocabulary]."""
        widest = max(2, min(WIDEST_HEAD, self.width // FEWEST_HEADS))
        heads = self.heads or self.width // max(d for d in range(2, widest + 1, 2) if self.width % d == 0)
        hidden = self.hidden or MULTIPLE * math.ceil(8 * self.width / (3 * MULTIPLE))
        return _Network(vocabulary(data, "Decoder"), self.width, self.depth, heads, hidden, self.tied)


def is_decoder(module: nn.Module) -> bool:
    """Return whether a network was built by ``Decoder``."""
    return isinstance(module, _Network)


class _Network(nn.Module):
    """Embedding, blocks, logits."""

    takes_any_length = True  # so the checks before a run can use short windows

    def __init__(self, tokens: int, width: int, depth: int, heads: int, hidden: int, tied: bool) -> None:
        super().__init__()
        self.head_width = width // heads
        self.embedding = nn.Embedding(tokens, width)
        self.blocks = nn.ModuleList(_Block(width, heads, hidden) for _ in range(depth))
        self.norm = nn.RMSNorm(width, EPSILON)
        self.head = None if tied else nn.Linear(width, tokens, bias=False)
        for name, p in self.named_parameters():
            if p.dim() > 1:
                added = name.endswith(("output.weight", "down.weight"))
                nn.init.normal_(p, std=SPREAD / math.sqrt(2 * depth) if added else SPREAD)

    def forward(self, tokens: Tensor) -> Tensor:
        """Return logits of the next token at every position."""
        x_BLW = self.embedding(tokens)
        cos_L1D, sin_L1D = _rotary_cos_sin(tokens.shape[1], self.head_width, x_BLW)
        for block in self.blocks:
            x_BLW = block(x_BLW, cos_L1D, sin_L1D)
        x_BLW = self.norm(x_BLW)
        return F.linear(x_BLW, self.embedding.weight) if self.head is None else self.head(x_BLW)


class _Block(nn.Module):
    """Attention, followed by an MLP on each position."""

    def __init__(self, width: int, heads: int, hidden: int) -> None:
        super().__init__()
        self.attention_norm = nn.RMSNorm(width, EPSILON)
        self.attention = _Attention(width, heads)
        self.mlp_norm = nn.RMSNorm(width, EPSILON)
        self.mlp = _SwiGLU(width, hidden)

    def forward(self, x_BLW: Tensor, cos_L1D: Tensor, sin_L1D: Tensor) -> Tensor:
        """Apply both parts with residual connections."""
        x_BLW = x_BLW + self.attention(self.attention_norm(x_BLW), cos_L1D, sin_L1D)
        return x_BLW + self.mlp(self.mlp_norm(x_BLW))


class _Attention(nn.Module):
    """Causal self-attention of H heads with D numbers each.

    Queries, keys and values have a matrix each, because optimisers such as Muon treat a matrix as a whole.
    """

    def __init__(self, width: int, heads: int) -> None:
        super().__init__()
        self.heads = heads
        self.query, self.key, self.value, self.output = (
            nn.Linear(width, width, bias=False) for _ in range(4)
        )

    def forward(self, x_BLW: Tensor, cos_L1D: Tensor, sin_L1D: Tensor) -> Tensor:
        """Attend to each position and those before it."""
        B, L, W = x_BLW.shape
        D = W // self.heads
        query, key, value = (
            layer(x_BLW).view(B, L, self.heads, D) for layer in (self.query, self.key, self.value)
        )
        query, key = (t * cos_L1D + t.roll(D // 2, -1) * sin_L1D for t in (query, key))
        mixed_BHLD = F.scaled_dot_product_attention(
            query.transpose(1, 2), key.transpose(1, 2), value.transpose(1, 2), is_causal=True
        )
        return self.output(mixed_BHLD.transpose(1, 2).reshape(B, L, W))


class _SwiGLU(nn.Module):
    """An MLP whose hidden layer is gated."""

    def __init__(self, width: int, hidden: int) -> None:
        super().__init__()
        self.gate, self.up = nn.Linear(width, hidden, bias=False), nn.Linear(width, hidden, bias=False)
        self.down = nn.Linear(hidden, width, bias=False)

    def forward(self, x_BLW: Tensor) -> Tensor:
        """Return down(SiLU(gate(x)) * up(x))."""
        return self.down(F.silu(self.gate(x_BLW)) * self.up(x_BLW))


def _rotary_cos_sin(L: int, D: int, like: Tensor) -> tuple[Tensor, Tensor]:
    """Return cosines and signed sines, [L, 1, D], that turn pairs (x_i, x_{i + D/2}) by position * 10000^(-2i/D)."""
    frequency = BASE ** (-torch.arange(0, D, 2, device=like.device) / D)
    angle = torch.arange(L, device=like.device)[:, None, None] * frequency
    cos, sin = angle.cos().to(like.dtype), angle.sin().to(like.dtype)
    return torch.cat([cos, cos], -1), torch.cat([-sin, sin], -1)
