"""Error feedback: numbers that a compressor leaves out are sent later."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import Tensor

from raysim._clients.rows.elementwise import Operation, combine_elementwise_into
from raysim._core.machine import mmap_tensor_pool
from raysim._core.plugin import Probability
from raysim._exchange.channel.message_bit_packing import Code
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor, contraction, for_sums


@dataclass(frozen=True)
class Feedback(Compressor):
    """Error feedback for any compressor: every client adds to a row what earlier messages left out.

    v_i = m_i + x_i;  sends C(v_i);  m_i ← v_i - C(v_i), with m_i = 0 at first. Nothing is lost: everything sent plus
    the memory equals everything that was to be sent. x_i is the update including local learning rates, so the memory
    holds changes of the model (the order of Stich et al. and of EF-SGD). Clients outside the cohort keep their
    memory.

    With ``decay`` β below 1, v_i = β m_i + x_i, so that old errors fade, as in SparseLoCo, DeMo and MuLoCo.

    C should be a contraction, E||C(v) - v||² ≤ c ||v||² with c < 1, which ``error`` reports; then the memory stays
    bounded. With an unbiased compressor and c ≥ 1 (coarse QSGD, Ternary, scaled RandomK) it may grow without bound.
    Such a compressor needs no feedback, or must be scaled down (``RandomK(scaled=False)``).

    Paper: Stich, Cordonnier, Jaggi, Sparsified SGD with Memory, 2018, https://arxiv.org/abs/1809.07599; Karimireddy,
    Rebjock, Stich, Jaggi, Error Feedback Fixes SignSGD and other Gradient Compression Schemes, 2019,
    https://arxiv.org/abs/1901.09847.

    Args:
        compressor: C, which should be a contraction.
        decay: β, the share of the memory that is left for the next message, in [0, 1].
    """

    remembers: ClassVar[bool] = True
    example_fields = (
        {"compressor": {"name": "TopK", "fraction": 0.1}},
        {"compressor": {"name": "TopK", "fraction": 0.1, "per_layer": True}},
        {"compressor": {"name": "RandomK", "fraction": 0.3, "scaled": False}},
        {"compressor": {"name": "QSGD", "levels": 8, "bucket": 16}},
        {"compressor": {"name": "Feedback", "compressor": "Sign"}},
        {"compressor": "Bins", "decay": 0.9},
    )

    compressor: Compressor
    decay: Probability = 1.0

    def cautions(self, shapes: list[torch.Size]) -> list[str]:
        """Warn if C is not a contraction."""
        return contraction("Feedback", self.compressor, shapes) + self.compressor.cautions(shapes)

    def for_sums(self) -> Compressor | None:
        """That of C. No client remembers the error of a sum."""
        return for_sums(self.compressor)

    def bits_if_shared(self, shapes: list[torch.Size]) -> float | None:
        """Those of C. The mean of the clients' memories is the memory of their mean."""
        return self.compressor.bits_if_shared(shapes)

    def encode(self, rows_CP: Tensor, sender: Sender) -> Code:
        """Compress the sum of memory and row."""
        inner = sender.within("inner")
        memory_CP = self._add_to_memory(rows_CP, sender)
        code = self.compressor.encode(memory_CP, inner)
        memory_CP.sub_(self.compressor.decode(code, inner))
        return code

    def decode(self, code: Code, sender: Sender) -> Tensor:
        """Decode the compressor's message."""
        return self.compressor.decode(code, sender.within("inner"))

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Encode and decode at once: the memory keeps what is left out, the rows become what is sent."""
        memory_CP = self._add_to_memory(rows_CP, sender)
        return self.compressor.split(memory_CP, rows_CP, sender.within("inner"))

    def _add_to_memory(self, rows_CP: Tensor, sender: Sender) -> Tensor:
        """Add the rows to the memory, and return it."""
        memory_CP = sender.memory("memory", mmap_tensor_pool.zeros(rows_CP[0]))
        decay: list[Operation] = [] if self.decay == 1 else [("*", self.decay)]
        combine_elementwise_into(memory_CP, memory_CP, *decay, ("+", rows_CP))
        return memory_CP
