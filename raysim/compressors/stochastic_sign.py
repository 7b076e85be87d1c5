"""Random signs: the larger a number, the more likely it becomes +1."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Literal

import torch
from torch import Tensor

from raysim._core import streams
from raysim._core.plugin import Positive
from raysim._exchange.channel.message_bit_packing import Code, Field
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor
from raysim.compressors.sign import unpack_signs


@dataclass(frozen=True)
class StochasticSign(Compressor):
    """Stochastic sign (sto-sign): +1 with probability (b + g) / (2b), else -1, for each number g of a row.

    Its mean is g / b, so the majority of such votes tends to the sign of Σ_i g_i, which the majority of plain signs
    may miss. With a small bound b votes are more decisive, with a large one more random. Numbers beyond the bound are
    first clipped to [-b, b], so b → 0 gives the plain sign. Multiplied by b (``scaled``), the mean equals the number
    if it is within the bound.

    With ``bound="max"``, b is the largest magnitude of each client's row. Scaled, it is sent too, and the message is
    always unbiased: E||C(x) - x||² = P b² - ||x||² ≤ (P - 1) ||x||². Unscaled, each client's votes depend on numbers
    relative to its largest one, so clients with small gradients have the same influence as others.

    A row takes one bit per number, and 32 more if b is sent. Probabilities are multiples of 2^-24.

    Paper: Jin, Huang, He, Dai, Wu, Stochastic-Sign SGD for Federated Learning with Theoretical Guarantees, 2020,
    https://arxiv.org/abs/2002.10940. In the paper b is at least any client's magnitude; clipping and "max" are
    raysim's.

    Args:
        bound: b, above 0, in the unit of the numbers that are sent; or "max".
        scaled: decode the bits to ±b instead of ±1.
    """

    quantises = True
    on_zero: ClassVar[Literal["abstain", "vote"] | None] = "vote"
    sends_every_number: ClassVar[bool] = True
    example_fields = ({"bound": "max", "scaled": True}, {"bound": "max"}, {"bound": 0.5, "scaled": True})

    bound: Positive | Literal["max"]
    scaled: bool = False

    @property
    def unbiased(self) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride]
        """True if no number can exceed the bound and the receiver knows it."""
        return self.scaled and self.bound == "max"

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Return for each number whether a uniform number is below the probability of +1."""
        code = {
            "signs": Field(
                self._probability_of_plus(rows_CP) > streams.uniform(sender.key("sign"), rows_CP.shape[1]), 1
            )
        }
        if self.unbiased:
            code["bound"] = Field(largest(rows_CP))
        return code

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Return ±1, or ±b."""
        rows_CP = unpack_signs(code)
        if not self.scaled:
            return rows_CP
        return rows_CP.mul_(code["bound"].values if self.bound == "max" else self.bound)

    def error(self, shapes: list[torch.Size]) -> float | None:
        """Return P - 1 if each row has its own bound; a single non-zero number attains it."""
        return float(sum(s.numel() for s in shapes) - 1) if self.unbiased else None

    def _probability_of_plus(self, rows_CP: Tensor) -> Tensor:
        """Return (b + g) / (2b), or one half if all numbers are zero, [C, P]."""
        if self.bound != "max":
            return (rows_CP / self.bound).clamp_(-1, 1).add_(1).div_(2)
        return (rows_CP / largest(rows_CP).clamp(min=torch.finfo(rows_CP.dtype).tiny)).add_(1).div_(2)


def largest(rows_CP: Tensor) -> Tensor:
    """Return the largest magnitude of each row, [C, 1]."""
    return rows_CP.abs().amax(1, keepdim=True)
