"""Compresses the messages that clients send each other."""

from __future__ import annotations

import torch
from torch import Tensor

from raysim._clients.cohort import Cohort
from raysim._core.plugin import ConfigError
from raysim._exchange.channel.message_bit_packing import FLOAT
from raysim._exchange.channel.round_ledger import BITS_OF
from raysim._exchange.channel.sender_state import Sender
from raysim._exchange.channel.transform_base_classes import Compressor


def compress(cohort: Cohort, compressor: Compressor | None, rows_CP: Tensor, name: str) -> Tensor:
    """Compress a message for the neighbours, and return it as they will decode it, [C, P].

    Clients keep it in the rows ``name``. ``Clients.mix`` or ``Clients.neighbours`` sends these later in the round, and
    counts the compressed bits. Running statistics are not compressed.

    Args:
        cohort: the senders.
        compressor: None sends 32 bits for each number.
        rows_CP: a row as long as the model for each client.
        name: of the message. Each has its own memory and random numbers.
    """
    if rows_CP.shape != (len(cohort), cohort.P):
        raise ConfigError(
            f"parts.compress needs rows [{len(cohort)}, {cohort.P}], got {list(rows_CP.shape)}."
        )
    message_CP = rows_CP.clone()
    if compressor is not None:
        sender = Sender.of(cohort, f"{name}.compressor", repeat=cohort.exchange)
        cohort.report(BITS_OF + name, compress_in_place(cohort, compressor, message_CP, sender))
    cohort.state.rows(name, message_CP).copy_(message_CP)
    return message_CP


def compress_in_place(cohort: Cohort, compressor: Compressor, rows_CP: Tensor, sender: Sender) -> Tensor:
    """Replace rows by what their receivers decode, and return the bits of each, float64 [C]."""
    trained_CT = cohort.trained(rows_CP)
    sent_CT, bits = compressor.apply(trained_CT.clone(), sender)
    trained_CT.copy_(sent_CT)
    bits = FLOAT * trained_CT.shape[1] if bits is None else bits
    return (torch.as_tensor(bits, dtype=torch.float64) + FLOAT * cohort.statistics).expand(len(cohort))
