"""Runs an exchange for clients with different networks (kinds): one request per kind, whose replies are merged.

Values [..., P] are sliced to the columns that the kind has. Returned rows as long as the kind's model are scattered
back to these columns, and each column is averaged over the clients that have it. All other messages are added as if
the clients were alike.
"""

from __future__ import annotations

import functools
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.broadcast_table import Table
from raysim._clients.client_kinds import Kinds
from raysim._clients.worker import WorkerSetup
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._exchange.channel.requests_and_replies import Exchange, Partial, join_replies, name_of
from raysim._exchange.channel.round_ledger import bits_sent_per_client


@dataclass(frozen=True)
class PerKindValues:
    """A broadcast value with one version for each kind of client, already sliced to that kind's parameters."""

    values: tuple[Any, ...]


class _KindReply(NamedTuple):
    """The reply of one kind of client, and the positions of its clients in the cohort."""

    kind: int
    places: np.ndarray
    partial: Partial


def run_exchange_per_kind(
    run: Callable[[Exchange], list[Partial]], setup: WorkerSetup, exchange: Exchange
) -> list[Partial]:
    """Split an exchange by kind of client, call ``run`` on each kind's request, and merge the replies."""
    kinds = setup.kinds
    if kinds is None or exchange.kind is not None:
        return run(exchange)
    plan = exchange.plan
    kind_C = kinds.kind_N[plan.ids_C]
    steps_C = plan.steps_C(setup.local, setup.shards.sizes_N[plan.ids_C])
    by_id_C = np.argsort(plan.ids_C)
    replies = []
    for kind in dict.fromkeys(kind_C.tolist()):  # the first clients take the most steps
        kind_plan = plan.only(kind_C == kind, steps_C)
        values = [slice_to_client_kind(value, kinds, kind) for value in exchange.values]
        request = exchange.with_values(values, plan=kind_plan, kind=kind)
        request = replace(
            request, statistics_S=_running_statistics_of_kind(exchange.statistics_S, kinds, kind)
        )
        request = replace(request, latest_S=_running_statistics_of_kind(exchange.latest_S, kinds, kind))
        positions = by_id_C[plan.ids_C.searchsorted(kind_plan.ids_C, sorter=by_id_C)]
        replies.append(_KindReply(kind, positions, join_replies(run(request), kind_plan.blocks)))
    return [_merge_kind_replies(replies, kinds, exchange)]


def restore_untrained_weights(kinds: Kinds, ids_C: np.ndarray, before: Server, after: Server) -> Server:
    """Return ``after`` with the old values of the weights that no client in ``ids_C`` has, whose mean came out as 0."""
    held_P = kinds.holders(ids_C) > 0
    return after if held_P.all() else after.at(torch.where(held_P, after.x_P, before.x_P))


def has_model_width(value: Any, P: int) -> bool:
    """Return whether a value is a tensor, an array or a table whose last dimension has length P."""
    rows = value.rows[0] if isinstance(value, Table) else value
    return isinstance(rows, (Tensor, np.ndarray)) and rows.shape[-1:] == (P,)


def slice_to_client_kind(value: Any, kinds: Kinds, kind: int) -> Any:
    """Return a broadcast value with every [..., P] tensor, array or table in it sliced to one kind's columns."""
    if isinstance(value, PerKindValues):
        return value.values[kind]
    if type(value) in (tuple, list):
        return type(value)(slice_to_client_kind(part, kinds, kind) for part in value)
    if type(value) in (dict, OrderedDict):
        return type(value)({key: slice_to_client_kind(part, kinds, kind) for key, part in value.items()})
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return type(value)(*slice_to_client_kind(tuple(value), kinds, kind))
    if not has_model_width(value, kinds.P):
        return value
    if isinstance(value, Table):
        return Table(kinds.cut(value.rows_GP, kind), value.group_N)
    if isinstance(value, Tensor):
        return kinds.cut(value, kind)
    return np.take(value, kinds[kind].columns_K.numpy(), -1)


def _running_statistics_of_kind(begun_S: Tensor | None, kinds: Kinds, kind: int) -> Tensor | None:
    """Return the entries of the global running statistics [S] that one kind has; None if it has none."""
    number = kinds.checked[kind].statistics
    if begun_S is None or not number:
        return None
    return begun_S[kinds[kind].columns_K[-number:] - kinds.P]  # counted from the end of both


def _merge_kind_replies(replies: list[_KindReply], kinds: Kinds, exchange: Exchange) -> Partial:
    """Merge the replies of all kinds into one reply for the whole cohort."""
    partials = [reply.partial for reply in replies]
    whole = Partial(
        keeps=any(partial.keeps for partial in partials),
        work=replace(partials[0].work, of_kinds={reply.kind: reply.partial.work for reply in replies}),
        weight=sum(partial.weight for partial in partials),
        moved=next((partial.moved for partial in partials if partial.moved is not None), None),
        width_C=_of_clients(replies, [partial.width for partial in partials]),
    )
    for name in dict.fromkeys(name for partial in partials for name in partial.reports):
        whole.reports[name] = _of_clients(replies, [p.reports.get(name, np.float32("nan")) for p in partials])
    if any(partial.bits_C is not None for partial in partials):
        whole.bits_C = _of_clients(replies, list(map(bits_sent_per_client, partials)))
    if len({len(partial.parts) for partial in partials}) > 1:
        raise ConfigError(
            f"The client function {name_of(exchange.function)} must return as many tensors for every kind of client."
        )
    outputs = range(len(partials[0].parts))
    if exchange.reduce == "rows":
        whole.rows = [tuple(_rows(replies, index, kinds, exchange) for index in outputs)]
        whole.width = sum(part[0].numel() for part in whole.parts)
    elif exchange.reduce != "none":
        root = (exchange.plan.blocks - 1).bit_length(), 0
        whole.nodes[root] = tuple(
            _sum_output_over_kinds(replies, p, kinds, exchange, p == whole.moved) for p in outputs
        )
        whole.width = sum(part.numel() for part in whole.parts)
    return whole


def _of_clients(replies: list[_KindReply], values: list[Any]) -> np.ndarray:
    """Return a value for each client of the cohort, from a number or an array for each kind."""
    pieces = []
    for reply, value in zip(replies, values, strict=True):
        pieces.append(value if np.ndim(value) else np.full(len(reply.places), value))
    return np.concatenate(pieces)[_cohort_order_indices(replies)]


def _cohort_order_indices(replies: list[_KindReply]) -> np.ndarray:
    """Return the indices that bring values concatenated kind by kind into the order of the cohort, [C]."""
    return np.argsort(np.concatenate([reply.places for reply in replies]))


def _output_of_each_kind(
    replies: list[_KindReply], place: int, kinds: Kinds, exchange: Exchange
) -> tuple[list[Tensor], bool]:
    """Return output number ``place`` of each kind's reply, and whether each is as long as its kind's model.

    Raises:
        ConfigError: their shapes differ in another way.
    """
    parts = [reply.partial.parts[place] for reply in replies]
    models = [part.shape[-1] for part in parts] == [len(kinds[reply.kind].columns_K) for reply in replies]
    shapes = [part.shape[1:] if exchange.reduce == "rows" else part.shape for part in parts]
    if len({shape[:-1] if models else shape for shape in shapes}) > 1:
        sent = [f"{list(shape)} from {kinds[a.kind].name}" for a, shape in zip(replies, shapes, strict=True)]
        raise ConfigError(
            f"The server cannot combine what {name_of(exchange.function)} returns: {', '.join(sent)}. A message must "
            "be as long as the client's model, or have one shape for all kinds. To exchange features, give all "
            "networks the same number of them before the head."
        )
    return parts, models


def _sum_output_over_kinds(
    replies: list[_KindReply], place: int, kinds: Kinds, exchange: Exchange, moved: bool
) -> Tensor:
    """Sum output number ``place`` over all kinds; ``moved`` if its last columns are changes of running statistics."""
    parts, models = _output_of_each_kind(replies, place, kinds, exchange)
    if not models:
        return functools.reduce(Tensor.add, parts)
    total = parts[0].new_zeros(*parts[0].shape[:-1], kinds.P)
    for reply, part in zip(replies, parts, strict=True):
        total.index_add_(-1, kinds[reply.kind].columns_K, part)
    ids_C = exchange.plan.ids_C
    if exchange.reduce == "mean":
        total *= _coverage_scale_per_column(kinds, ids_C, exchange.plan.weight_C)
    elif moved and exchange.statistics_S is not None:  # the server divides them by the size of the cohort
        last = slice(-len(exchange.statistics_S), None)
        total[..., last] *= _coverage_scale_per_column(kinds, ids_C, np.ones(len(ids_C)))[last]
    return total


def _coverage_scale_per_column(kinds: Kinds, ids_C: np.ndarray, weight_C: np.ndarray) -> Tensor:
    """Return for each column the cohort's total weight divided by that of the clients who have it, or else 0, [P]."""
    weight_C = np.abs(weight_C)
    held_P = kinds.holders(ids_C, weight_C)
    return torch.where(held_P > 0, float(weight_C.sum()) / held_P, 0.0).float()


def _rows(replies: list[_KindReply], place: int, kinds: Kinds, exchange: Exchange) -> Tensor:
    """Return all clients' rows of output number ``place``. Measurements have zeros in columns that a client lacks."""
    parts, models = _output_of_each_kind(replies, place, kinds, exchange)
    if models and not exchange.measure:
        raise ConfigError(
            f"This rule compares the models or updates of single clients ({name_of(exchange.function)} in "
            "Clients.rows), but clients have different networks. Use a rule that averages them, or one network."
        )
    if models:
        for g, reply in enumerate(replies):
            wide = parts[g].new_zeros(*parts[g].shape[:-1], kinds.P)
            parts[g] = wide.index_copy_(-1, kinds[reply.kind].columns_K, parts[g])
    return torch.cat(parts)[torch.from_numpy(_cohort_order_indices(replies))]
