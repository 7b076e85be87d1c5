"""Sign compressors whose clients abstain where a number is exactly zero."""

from __future__ import annotations

import dataclasses
from dataclasses import dataclass

import torch
from torch import Tensor

from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor, SideBySide, Transform


@dataclass(frozen=True)
class Abstaining(Compressor):
    """A vote with a third value: zero is received where the number is exactly zero.

    A client without zeros sends the vote as it is. One with z zeros among P numbers sends one bit for each number that
    indicates whether it is zero, and signs for the others: P - z bits more than the vote alone. One with only zeros
    sends nothing. The length of the message tells these cases apart.

    Paper: none; the sign of zero is zero in signSGD's algorithm, https://arxiv.org/abs/1802.04434.

    Args:
        vote: the compressor that turns numbers into ±1, or ± a scale.
    """

    quantises = True

    vote: Compressor

    @property
    def lengths_vary(self) -> bool:
        """The length varies: each client sends one sign per non-zero number."""
        return True

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Send the vote, and zeros as zeros."""
        silent_CP = rows_CP == 0
        sent_CP, bits = self.vote.apply(rows_CP, sender)
        zeros_C = silent_CP.sum(1, dtype=torch.float64)
        if not zeros_C.any():
            return sent_CP, bits
        P = rows_CP.shape[1]
        more_C = torch.where(zeros_C > 0, P - zeros_C, 0.0)
        bits_C = torch.as_tensor(bits, dtype=torch.float64, device=zeros_C.device) + more_C
        return sent_CP.masked_fill_(silent_CP, 0), torch.where(zeros_C == P, 0.0, bits_C)


def with_default_abstention(transform: Transform) -> Transform:
    """Return the transform as the uplink applies it: signs abstain on zeros, unless they are corrected later.

    Signs inside ``Feedback`` take one bit for each number, since its memory corrects the sign of a zero.
    """
    return _wrap_if_abstains_on_zero(transform) if isinstance(transform, Compressor) else transform


def _wrap_if_abstains_on_zero(compressor: Compressor) -> Compressor:
    if isinstance(compressor, SideBySide):
        return compressor.mapped(_wrap_if_abstains_on_zero) or compressor
    return Abstaining(compressor) if compressor.on_zero == "abstain" else compressor


def innermost_compressor(vote: Compressor) -> Compressor:
    """Return the compressor inside all wrappers such as ``Feedback``."""
    inner = getattr(vote, "compressor", None)
    return innermost_compressor(inner) if isinstance(inner, Compressor) else vote


def with_forced_abstention(vote: Compressor) -> Compressor:
    """Return the same vote with abstention in its innermost compressor."""
    if isinstance(vote, SideBySide):
        return (
            vote.mapped(
                lambda branch: (
                    with_forced_abstention(branch) if innermost_compressor(branch).on_zero else branch
                )
            )
            or vote
        )
    inner = getattr(vote, "compressor", None)
    if isinstance(inner, Compressor):
        return dataclasses.replace(vote, compressor=with_forced_abstention(inner))  # type: ignore[call-arg]
    return Abstaining(vote)
