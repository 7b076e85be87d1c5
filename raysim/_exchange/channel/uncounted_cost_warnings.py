"""Warns of computation that the clock does not see, and of tensors that reach clients without counting as bits."""

from __future__ import annotations

import contextlib
import functools
import inspect
import warnings
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
from torch import Tensor, nn

from raysim._clients.broadcast_table import Table
from raysim._clients.skipped_work import SKIPPED
from raysim._clients.work_counts import PASSES, Work
from raysim._core.common.ownership import is_built_in
from raysim._core.plugin import Plugin
from raysim._core.server_state import Server
from raysim._core.warning_categories import ResultWarning
from raysim._exchange.channel.at_server.downlink import iter_nested_values
from raysim._exchange.channel.client_uplink import is_significant_size
from raysim._exchange.channel.requests_and_replies import Exchange, Partial, name_of
from raysim._exchange.channel.transform_pipeline import Message

PLANNED = (
    "Clients pass through the network more often than their steps declare, as in a line search or a measurement after "
    "training. These passes take no simulated time: deadlines, devices that fail and asynchronous rules need a "
    "client's time before it trains."
)
NOT_SKIPPED = (
    "Work that clients skip still takes simulated time: deadlines, devices that fail and asynchronous rules need a "
    "client's time before it trains."
)
DEEPEST = 4


def extract_work_for_clock(reply: Partial, timed: bool, planned: bool) -> Work:
    """Return the computation that the clock should time, and remove the counts of passes and skips from the reports.

    Args:
        reply: of the whole cohort.
        timed: whether the run simulates time.
        planned: whether the clients' times were fixed before they trained.
    """
    work, factor_C = reply.work, reply.reports.pop(PASSES, None)
    if SKIPPED[0] in reply.reports:
        skipped_4C = np.nan_to_num(np.stack([reply.reports.pop(name) for name in SKIPPED]))
        reply.work = replace(work, skipped_4C=skipped_4C)
        if not planned:
            work = reply.work
        elif skipped_4C.any():
            warnings.warn(NOT_SKIPPED, ResultWarning, stacklevel=2)
    if timed and work.uncounted:
        warnings.warn(work.uncounted, ResultWarning, stacklevel=2)
    if factor_C is None or not timed:
        return work
    if not planned:
        return replace(work, factor_C=np.nan_to_num(factor_C.astype(float), nan=1.0))
    if (factor_C > 1.01).any():
        warnings.warn(PLANNED, ResultWarning, stacklevel=2)
    return work


def warn_of_uncounted_tensors(exchange: Exchange, sent: Sequence[Tensor], P: int) -> None:
    """Warn of tensors that reach clients uncounted: in a function's closure, or inside arbitrary objects.

    Args:
        exchange: as the rule gave it.
        sent: what clients have downloaded in this round.
        P: number of parameters.
    """
    closed = [
        v
        for v in iter_nested_values(exchange.shared)
        if not isinstance(v, (Tensor, np.ndarray, Table, Message))
    ]
    found = {id(t): t.numel() for t in _find_nested_tensors([exchange.function, *closed], DEEPEST)}
    numbers = sum(found[tensor_id] for tensor_id in found.keys() - set(map(id, sent)))
    if is_significant_size(numbers, P):
        warnings.warn(
            f"The client function {name_of(exchange.function)} gets {numbers:,} numbers through a closure or inside an "
            "object. They are not counted in bits_down, and take no simulated time. Pass tensors as values, as in "
            "clients.mean(function, server.x_P).",
            ResultWarning,
            stacklevel=2,
        )


def _find_nested_tensors(value: Any, depth: int) -> Iterator[Tensor]:
    if isinstance(value, Tensor):
        yield value
    elif depth:
        for part in _iter_child_values(value):
            yield from _find_nested_tensors(part, depth - 1)


def _iter_child_values(value: Any) -> Iterator[Any]:
    """Yield the values directly inside a value. Components' settings are left out, since clients know them already."""
    if isinstance(value, (list, tuple)):
        yield from value
    elif isinstance(value, Mapping):
        yield from value.values()
    elif isinstance(value, nn.Module):
        yield from value.parameters()
    elif isinstance(value, Server):
        yield value.x_P
    elif isinstance(value, functools.partial):
        yield from (value.func, *value.args, *value.keywords.values())
    elif is_built_in(value) or isinstance(value, (type, Plugin)):
        return
    elif inspect.isfunction(value):
        yield from value.__defaults__ or ()
        for cell in value.__closure__ or ():
            with contextlib.suppress(ValueError):  # a variable without a value yet
                yield cell.cell_contents
    elif not inspect.ismodule(value):
        yield from getattr(value, "__dict__", {}).values()
