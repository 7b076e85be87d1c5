"""The clients' side of the uplink: attacks, clipping, noise and compressors change the rows that a block sends."""

from __future__ import annotations

import functools
import warnings
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from raysim._clients.broadcast_table import Table
from raysim._clients.cohort import Cohort
from raysim._core.plugin import ConfigError
from raysim._core.warning_categories import UnusedFieldWarning
from raysim._exchange.channel.message_bit_packing import FLOAT
from raysim._exchange.channel.parameter_shapes import NamedShapes
from raysim._exchange.channel.requests_and_replies import Exchange, name_of, result_as_tuple
from raysim._exchange.channel.round_ledger import OF_STAGE
from raysim._exchange.channel.sender_state import MODEL, Sender
from raysim._exchange.channel.sparse_mean import OverSenders
from raysim._exchange.channel.transform_base_classes import Transform

Known = list[dict[str, Tensor]]
"""The values that the server has announced for each transform."""


def apply_uplink_transforms(
    parts: tuple[Tensor, ...], cohort: Cohort, exchange: Exchange
) -> tuple[tuple[Tensor, ...], Tensor]:
    """Apply the uplink transforms to a client function's outputs. Return them, and each client's bits sent, [C].

    Every row as long as the model goes through the transforms. Shorter ones are sent as they are.
    """
    known, sent = [stage.known for stage in exchange.uplink], list[Tensor]()
    for part in parts:
        sent.append(_copy_if_shared(cohort, part.to(cohort.device), (*exchange.values, *sent)))
    bits_C, untouched = torch.zeros(len(cohort), dtype=torch.float64, device=cohort.device), 0
    for p, part in enumerate(sent):
        bits: Tensor | float = FLOAT * part[0].numel()
        if part.shape[1:] == (cohort.P,):
            sent[p], bits = _parameters_sent(cohort, exchange, str(p), part, known)
        else:
            _reject_unprotected_output(exchange, part)
            if part.shape[-1] == cohort.P:
                sent[p], bits = _several_sent(cohort, exchange, p, part, known)
            else:
                untouched += part[0].numel()
        bits_C += bits
    if is_significant_size(untouched, cohort.P):
        what = f"{untouched} numbers that {name_of(exchange.function)} returns"
        warn_transforms_skipped(tuple(stage.transform for stage in exchange.uplink), what)
    if sparse_mean_compressor(exchange):
        sent.append(OverSenders.marks(sent, cohort.P))
    return tuple(sent), bits_C


def sparse_mean_compressor(exchange: Exchange) -> OverSenders | None:
    """Return the rule's compressor if it averages each coordinate over only the clients that sent it; else None."""
    last = exchange.uplink[-1].transform if exchange.uplink else None
    return last if isinstance(last, OverSenders) else None


def _several_sent(
    cohort: Cohort, exchange: Exchange, p: int, part: Tensor, known: Known
) -> tuple[Tensor, Tensor | float]:
    """As ``_parameters_sent``, for a part [C, ..., P]: each of a client's rows is a message."""
    sent, total = [], 0.0
    for e, rows_CP in enumerate(part.flatten(1, -2).unbind(1)):
        of_row = lambda name, v, e=e: v.flatten(0, part.dim() - 3)[e] if name.startswith(f"{p}.") else v
        mine = [{n.removeprefix(f"{p}."): of_row(n, v) for n, v in told.items()} for told in known]
        copy_CP = rows_CP.clone(memory_format=torch.contiguous_format)
        sent_CP, bits = _parameters_sent(cohort, exchange, f"{p}:{e}", copy_CP, mine)
        sent.append(sent_CP)
        total = total + bits
    return torch.stack(sent, 1).view(part.shape), total


def _parameters_sent(
    cohort: Cohort, exchange: Exchange, p: str, rows_CP: Tensor, known: Known
) -> tuple[Tensor, Tensor | float]:
    """As ``_transform_part``, but running statistics bypass the transforms unless a privacy mechanism covers them."""
    if not cohort.statistics or any(stage.transform.covers for stage in exchange.uplink):
        return _transform_part(cohort, exchange, p, rows_CP, known)
    trained, P = cohort.P - cohort.statistics, cohort.P
    cut = lambda v: v[..., :trained] if v.shape[-1:] == (P,) else v
    known = [{name: cut(v) for name, v in announced.items()} for announced in known]
    sent_CP, bits = _transform_part(cohort, exchange, p, rows_CP[:, :trained].contiguous(), known)
    return torch.cat([sent_CP, rows_CP[:, trained:]], 1), bits + FLOAT * cohort.statistics


def _transform_part(
    cohort: Cohort, exchange: Exchange, p: str, rows_CP: Tensor, known: Known
) -> tuple[Tensor, Tensor | float]:
    """Apply all transforms to the rows of output ``p``. Return them as received, and the bits that each client sent."""
    bits: Tensor | float = FLOAT * rows_CP.shape[1]
    message = f"uplink.{exchange.name}.{p}"
    for i, stage in enumerate(exchange.uplink):
        mine = {name.removeprefix(f"{p}."): v for name, v in known[i].items()}
        if MODEL in stage.transform.watches and MODEL in mine:  # it may be the server's own tensor
            mine[MODEL] = mine[MODEL].clone()
        repeat = 0 if "exchange" in mine else exchange.repeat  # GaussianMechanism counts for itself
        sender = Sender.of(cohort, f"{message}.{i}", mine, repeat)
        sender.report = functools.partial(_report, cohort, i)
        if rows_CP.shape[1] == cohort.P:  # with any running statistics
            sender.shapes = NamedShapes(cohort.shapes, cohort.names)
        rows_CP, fewer = stage.transform.apply(rows_CP, sender)
        bits = bits if fewer is None else fewer
    return rows_CP, bits


def _report(cohort: Cohort, place: int, name: str, value_C: Tensor) -> None:
    cohort.report(f"{OF_STAGE}{place} {name}", value_C)


def _reject_unprotected_output(exchange: Exchange, part: Tensor) -> None:
    """Raise ConfigError if a privacy mechanism is in use, since it would not cover an output of this shape."""
    for transform in (stage.transform for stage in exchange.uplink):
        if transform.covers:
            raise ConfigError(
                f"{type(transform).__name__} protects rows as long as the model, but clients also send "
                f"{tuple(part.shape[1:])} numbers in {name_of(exchange.function)}, which it would not protect. Use a "
                "rule that only sends updates or gradients, such as Averaging."
            )


def is_significant_size(numbers: int, P: int) -> bool:
    """Return whether ``numbers`` values are more than the few counters that accompany a model of P parameters."""
    return numbers > max(4, P / 10)


def warn_transforms_skipped(transforms: tuple[Transform, ...], what: str) -> None:
    """Warn that the uplink transforms do not apply to the message that ``what`` describes."""
    changing = [transform for transform in transforms if not transform.on_data]
    if changing:
        warnings.warn(
            f"{type(changing[0]).__name__} in Simulation.uplink acts on rows as long as the model, so it does not "
            f"change the {what}. Send whole rows, [clients, ..., parameters], or leave uplink out.",
            UnusedFieldWarning,
            stacklevel=2,
        )


def _copy_if_shared(cohort: Cohort, rows_CP: Tensor, others: tuple[Any, ...]) -> Tensor:
    """Return rows that are safe to overwrite: a copy if they share memory with clients' state or with ``others``."""
    kept = [*cohort.worker.rows.tensors.values(), *cohort.state.handed_out()]
    kept += [v.rows_GP if isinstance(v, Table) else v for v in others if isinstance(v, (Table, Tensor))]
    shared = rows_CP.untyped_storage().data_ptr() in {t.untyped_storage().data_ptr() for t in kept}
    return rows_CP.clone() if shared or rows_CP.stride(0) == 0 else rows_CP


def honest_rows(
    cohort: Cohort, function: Callable[..., Any], squares: float, *shared: Any
) -> tuple[Tensor, ...]:
    """Client function that returns the rows of another one, as Byzantine clients observe them.

    Args:
        cohort: the clients. Those without weight give zeros, since their rows may not be finite.
        function: the other client function.
        squares: unless 0, also return the squares of the parts times this factor, after all parts.
        shared: its values.
    """
    parts = result_as_tuple(function(cohort, *shared))
    unseen_C = torch.from_numpy(cohort.weight_C == 0).to(cohort.device)
    if unseen_C.any():
        parts = tuple(p.masked_fill(unseen_C.view(-1, *[1] * (p.dim() - 1)), 0) for p in parts)
    return (*parts, *((p * squares).square_() for p in parts)) if squares else parts
