"""A mean of sparse messages in which each number counts only the clients that sent it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import torch
from torch import Tensor

from raysim._core.machine import mmap_tensor_pool
from raysim._core.plugin import ConfigError
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.sign_abstention import innermost_compressor
from raysim._exchange.channel.transform_base_classes import Compressor, InBasis, SideBySide


@dataclass(frozen=True)
class OverSenders(Compressor):
    """A rule's own compressor with which ``Clients.sum`` and ``Clients.mean`` return the mean over senders.

    The senders of a position are the clients whose decoded message is not zero there; without any, the mean is zero.
    Under a compressor such as ``DCT`` the positions are those of the coefficients, and the mean is transformed back.

    A receiver sees in each message which positions it has, so this costs no bits. The simulator adds up a row of marks
    beside each message, and so never holds the rows of all clients.

    Paper: none; as in the code of DeMo and SparseLoCo.

    Args:
        compressor: it should send few numbers.
    """

    compressor: Compressor

    def check(self) -> None:
        """Refuse a basis for only some layers, in which the senders could not be counted."""
        if turning := _find_basis_change(self.compressor):
            name = type(turning).__name__
            raise ConfigError(
                f"A mean over senders needs one basis for the whole row, but {name} has only some layers. Put {name} "
                "around ByLayer, not inside it."
            )

    def apply(self, rows_CP: Tensor, sender: Sender) -> tuple[Tensor, Tensor | float | None]:
        """Return the messages in the basis in which they are sparse."""
        inner = self.compressor
        if isinstance(inner, InBasis):
            return inner.compressor.apply(inner.turn(rows_CP, sender.shapes), sender)
        return inner.apply(rows_CP, sender)

    @staticmethod
    def marks(parts: Sequence[Tensor], P: int) -> Tensor:
        """Return 1 where a client has sent a number and 0 elsewhere, [C, P].

        Raises:
            ConfigError: clients send anything but one row each.
        """
        if [part.shape[1:] for part in parts] != [(P,)]:
            raise ConfigError(
                "With OverSenders a client function must return one row as long as the model for each client. Send "
                "other values in an exchange of their own."
            )
        return torch.ne(parts[0], 0, out=mmap_tensor_pool.empty(parts[0]))

    def mean(self, total_P: Tensor, senders_P: Tensor, shapes: list[torch.Size]) -> Tensor:
        """Return the mean from the sums of messages and of marks; it overwrites both."""
        total_P.div_(senders_P.clamp_(min=torch.finfo(senders_P.dtype).tiny))
        self.in_parameters(total_P[None, : sum(shape.numel() for shape in shapes)], shapes)
        return total_P

    def in_parameters(self, rows_CP: Tensor, shapes: list[torch.Size]) -> Tensor:
        """Transform what ``apply`` returned back, in place."""
        inner = self.compressor
        return inner.turn(rows_CP, shapes, back=True) if isinstance(inner, InBasis) else rows_CP


def _find_basis_change(compressor: Compressor) -> Compressor | None:
    """Return a compressor that changes the basis of some columns, if there is one."""
    inner = innermost_compressor(compressor)
    for branch in inner.branches if isinstance(inner, SideBySide) else ():
        if turning := branch if isinstance(branch, InBasis) else _find_basis_change(branch):
            return turning
    return None
