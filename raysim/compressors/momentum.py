"""Error feedback with momentum for the numbers that are sent later."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import Tensor

from raysim._core.plugin import BelowOne
from raysim._core.traits import get_component_trait
from raysim._exchange.channel.message_bit_packing import Code
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor, contraction, for_sums
from raysim._exchange.experiment_protocol import Experiment


@dataclass(frozen=True)
class MomentumCorrection(Compressor):
    """Momentum correction for a sparsifier: numbers that are sent later accumulate momentum until then.

    u_i ← m u_i + x_i;  v_i ← v_i + u_i;  sends C(v_i);  v_i ← v_i - C(v_i);  and u_i ← 0 for the numbers that were
    sent (momentum factor masking), so that outdated momentum does not continue. Both are zero at first. This replaces
    momentum in local training or in the server's step. m = 0 gives ``Feedback``. In the paper x_i is the gradient of
    one step, here it is what clients send. The paper's clipping and warm-up with weak compression are not included.

    In the long run everything sent adds up to 1 / (1 - m) times all x_i without masking, and to less with it: choose
    the learning rate as for momentum.

    Paper: Lin, Han, Mao, Wang, Dally, Deep Gradient Compression: Reducing the Communication Bandwidth for Distributed
    Training, 2018, https://arxiv.org/abs/1712.01887.

    Args:
        compressor: C, which should be a contraction (see ``Feedback``) and, for masking, send few numbers.
        momentum: m, at least 0 and below 1.
        masking: reset the momentum of numbers that were sent.
    """

    remembers: ClassVar[bool] = True
    example_fields = (
        {"compressor": {"name": "TopK", "fraction": 0.1}, "momentum": 0.7},
        {"compressor": {"name": "RandomK", "fraction": 0.3, "scaled": False}, "masking": False},
        {"compressor": "Natural"},
    )

    compressor: Compressor
    momentum: BelowOne = 0.9
    masking: bool = True

    def unused_fields(self, experiment: Experiment) -> Iterator[tuple[str, str]]:
        """Yield ``momentum`` if every message resets all of it."""
        if self.masking and get_component_trait(self.compressor, "sends_every_number"):
            yield "momentum", "masking resets it for all numbers that are sent, and this compressor sends all"

    def cautions(self, shapes: list[torch.Size]) -> list[str]:
        """Warn if C is not a contraction."""
        return contraction("MomentumCorrection", self.compressor, shapes) + self.compressor.cautions(shapes)

    def for_sums(self) -> Compressor | None:
        """That of C. No client remembers the error of a sum."""
        return for_sums(self.compressor)

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Compress everything that was not sent yet."""
        inner = sender.within("inner")
        u_CP, v_CP = self._add_to_memories(rows_CP, sender)
        code = self.compressor.encode(v_CP, inner)
        sent_CP = self.compressor.decode(code, inner)
        v_CP.sub_(sent_CP)
        self._clear_sent_momentum(u_CP, sent_CP)
        return code

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Decode the compressor's message."""
        return self.compressor.decode(code, sender.within("inner"))

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Encode and decode at once."""
        u_CP, v_CP = self._add_to_memories(rows_CP, sender)
        sent_CP, bits = self.compressor.split(v_CP, rows_CP, sender.within("inner"))
        self._clear_sent_momentum(u_CP, sent_CP)
        return sent_CP, bits

    def _add_to_memories(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor]:
        """Add the rows to both memories, u and v, and return these."""
        zero_P = torch.zeros_like(rows_CP[0])
        u_CP = sender.memory("velocity", zero_P).mul_(self.momentum).add_(rows_CP)
        return u_CP, sender.memory("memory", zero_P).add_(u_CP)

    def _clear_sent_momentum(self, u_CP: Tensor, sent_CP: Tensor) -> None:
        if self.masking:
            # Gives exact zeros, faster than a mask of booleans:
            u_CP.addcmul_(u_CP, sent_CP.sign().square_(), value=-1)
