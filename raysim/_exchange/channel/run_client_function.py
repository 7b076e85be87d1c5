"""The clients' half of an exchange: a worker runs the client function on each of its blocks.

``run_block`` says what happens to a block. The rest splits blocks into vectorised batches that fit into memory,
adds up their results, and names the client for which a function fails.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import operator
from collections.abc import Callable, Hashable, Iterator
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.broadcast_table import LazyTable, Table
from raysim._clients.client_blocks import RoundPlan
from raysim._clients.client_state import ClientState
from raysim._clients.cohort import Cohort
from raysim._clients.hardware import global_random_generators
from raysim._clients.hardware.clients_per_gpu_batch import client_batch_size_limit
from raysim._clients.hardware.memory_alignment import align_tensor
from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.optimizer_formulas import needs_loss
from raysim._clients.training.training_inputs_and_result import weighted_sum
from raysim._clients.user_client_function_support import UserFunctionCall
from raysim._clients.work_counts import WEIGHT_FACTOR, Work
from raysim._clients.worker import ClientError, ClientWorker
from raysim._core.files.job_input_cache import Changed
from raysim._core.gpu_precision_settings import gpu_arithmetic
from raysim._core.optimizer_calls import (
    is_user_optimizer,
)
from raysim._core.plugin import ConfigError
from raysim._core.user_code.user_error_tracebacks import short_traceback
from raysim._exchange.channel.at_server.downlink import iter_nested_values
from raysim._exchange.channel.client_uplink import apply_uplink_transforms
from raysim._exchange.channel.message_bit_packing import FLOAT
from raysim._exchange.channel.message_recorder import record, recorded_sum
from raysim._exchange.channel.privacy_read_tracking import READ_AT_CLIENT, proxy_attribute_reads
from raysim._exchange.channel.requests_and_replies import (
    Exchange,
    Partial,
    Reduce,
    SummationTree,
    add_partial_sums,
    concat_client_reports,
    name_of,
    result_as_tuple,
)
from raysim._exchange.channel.server_value_copies import ServerValueCopies
from raysim._exchange.channel.update_sum_fast_path import can_sum_in_client_function, with_weights

Parts = tuple[Tensor, ...]


class BlockResult(NamedTuple):
    """What some clients send in an exchange.

    Args:
        parts: their weighted sums, their rows, or nothing.
        moved: see ``Partial``.
        bits_C: bits that each client sent; None for 32 per number.
        reports: numbers for the metrics, [C] by name.
        work: what each client computed.
    """

    parts: Parts
    moved: int | None
    bits_C: Tensor | None
    reports: dict[str, Tensor]
    work: Work


def reduce_block_rows(parts: Parts, cohort: Cohort, reduce: Reduce) -> Parts:
    """Return the weighted sums of a block's rows, or copies of them: the next block overwrites the rows."""
    if reduce == "rows":
        return tuple(part.clone() if cohort.device.type == "cpu" else part.cpu() for part in parts)
    weight_C = _weights(cohort, reduce)
    return tuple(weighted_sum(part.to(cohort.device), weight_C) for part in parts)


def _weighted_sums_by_group(parts: Parts, cohort: Cohort, group_C: np.ndarray) -> Parts:
    """Return the ids of the client groups in a block, [K], and each group's weighted sum of rows, [K, ...]."""
    order = np.argsort(group_C, kind="stable")
    group_K, sizes_K = np.unique(group_C, return_counts=True)
    at = slice(None) if (np.diff(group_C) >= 0).all() else torch.from_numpy(order).to(cohort.device)

    def split(value_C: Tensor) -> Parts:
        return value_C.to(cohort.device)[at].split(sizes_K.tolist())

    weights = split(_weights(cohort, "mean"))
    sums = [torch.stack(list(map(weighted_sum, split(part), weights))) for part in parts]
    return torch.from_numpy(group_K), *sums


def run_block(
    cohort: Cohort, exchange: Exchange, reduce: Callable[[Parts, Cohort, Reduce], Parts] = reduce_block_rows
) -> BlockResult:
    """Run an exchange for one block of clients: call the client function, transform its rows, and reduce them.

    The rows are also recorded and shown to the clients as the server gets them. Clients' state is committed last.

    Args:
        cohort: the clients, or as many of them as fit into memory.
        exchange: the request, with its values on their device.
        reduce: reduces their rows; vectorised trials have a sum for each trial.
    """
    parts = ()
    moved = None
    bits_C = None
    _follow_own_function(cohort, exchange)
    sums = can_sum_in_client_function(exchange, cohort.worker)
    exchange = _with_watched_function(with_weights(exchange) if sums else exchange, cohort)
    group_C = None if exchange.group_N is None else exchange.group_N[cohort.ids_C]
    one_sum = group_C is None or (group_C == group_C[0]).all()
    if sums and cohort.layout.plain and one_sum:
        # No transform changes a single client's row, so only the sum is computed.
        parts = (_summed_by_function(cohort, exchange),)
        if exchange.uplink:  # only inactive attacks; the column message_bits must have no gaps
            bits_C = parts[0].new_full((len(cohort),), FLOAT * parts[0].numel(), dtype=torch.float64)
        if group_C is not None:
            parts = (torch.from_numpy(group_C[:1]), parts[0].unsqueeze(0))
    elif exchange.reduce == "none":
        cohort.delivered(exchange.function(cohort, *exchange.shared))
    else:
        parts = _rows(exchange.function(cohort, *exchange.shared), cohort, exchange)
        if exchange.uplink:
            parts, bits_C = apply_uplink_transforms(
                parts, cohort, exchange
            )  # attack, clip, add noise, compress
        if exchange.record and not cohort.measure:
            record(parts, cohort, exchange)
        cohort.delivered(parts)  # clients learn what the server will receive
        parts, moved = cohort.running.put_into(parts)  # statistics of batch normalisation
        cohort.work.returns_model = cohort.running.returns_model
        if exchange.by_examples and WEIGHT_FACTOR in cohort.reports:
            factor_C = cohort.reports[WEIGHT_FACTOR].nan_to_num(1.0)
            parts = tuple(part * factor_C.to(part).view(-1, *[1] * (part.dim() - 1)) for part in parts)
        parts = (
            reduce(parts, cohort, exchange.reduce)
            if group_C is None
            else _weighted_sums_by_group(parts, cohort, group_C)
        )
    cohort.state.commit()  # last, so that clients can begin again if memory runs out
    if bits_C is None:
        bits_C = cohort.bits_C
    if cohort.own and not cohort.measure:
        cohort.reports |= cohort.own.reports("train_loss" in cohort.reports)
    return BlockResult(parts, moved, bits_C, cohort.reports, cohort.work)


def _follow_own_function(cohort: Cohort, exchange: Exchange) -> None:
    """Prepare a cohort for the user's client function or optimiser, if it will run one."""
    worker = cohort.worker
    is_user_code = global_random_generators.contains_user_code((exchange.function, exchange.shared))
    is_user_code |= exchange.function in (Cohort.gradient, Cohort.train, Cohort.update)
    if not is_user_code and not (
        is_user_optimizer(worker.local.optimizer) and needs_loss(worker.local.optimizer)
    ):
        return
    is_merged = getattr(cohort, "merges_trials", False)  # then the server's vectors are rows too
    shards = worker.examples.shards
    common = () if is_merged else set(map(id, iter_nested_values(exchange.shared)))
    cohort.own = UserFunctionCall(
        worker.local, shards.sizes_N[cohort.ids_C], cohort.steps_C, common, shards.is_shared
    )
    if is_user_code:
        cohort.running.in_phases = True
        names = getattr(getattr(exchange.function, "__code__", None), "co_names", ())
        cohort.work.reads_optimizer = "optimizer" in names


def _with_watched_function(exchange: Exchange, cohort: Cohort) -> Exchange:
    """Wrap a user's client function so that it reports any access to examples or losses that bypasses DP-SGD."""
    function = exchange.function
    privacy = cohort.worker.local.privacy  # vectorised trials have no single ``cohort.local``
    noised = privacy is not None and privacy.noise_multiplier != 0
    if (
        cohort.measure
        or not noised
        or not global_random_generators.contains_user_code((function, exchange.shared))
    ):
        return exchange

    def read(name: str) -> Any:
        if name in ("worker", "reports"):
            cohort.report(READ_AT_CLIENT + name, torch.ones(len(cohort)))
        return getattr(cohort, name)

    @functools.wraps(function)
    def call_watched(_: Cohort, *shared: Any, **options: Any) -> Any:
        return function(proxy_attribute_reads(cohort, read), *shared, **options)

    return replace(exchange, function=call_watched)


def _weights(cohort: Cohort, reduce: Reduce) -> Tensor:
    """Return each client's weight in a sum of rows, [C]."""
    if reduce == "sum":
        return torch.ones(len(cohort), device=cohort.device)
    return torch.from_numpy(cohort.weight_C.astype(np.float32)).to(cohort.device)


def _summed_by_function(cohort: Cohort, exchange: Exchange) -> Tensor:
    """Call a client function with the clients' weights, and return the weighted sum that it computes itself."""
    weight_C = _weights(cohort, exchange.reduce)
    if exchange.record and not cohort.measure:
        total = recorded_sum(cohort, exchange, weight_C)
    else:
        total = exchange.function(cohort, *exchange.shared, weight_C=weight_C)
    if not isinstance(total, Tensor) or total.shape == (len(cohort), cohort.P):
        raise ConfigError(
            f"The client function {name_of(exchange.function)} has the keyword weight_C, in which raysim passes the "
            "clients' weights, but it does not return the weighted sum of its rows. Pass it on, as in "
            "cohort.update(x_P, weight_C=weight_C), or give the keyword another name."
        )
    return total


def _rows(result: Any, cohort: Cohort, exchange: Exchange) -> Parts:
    """Validate a client function's result, and return it as a tuple of tensors [C, ...].

    Raises:
        ConfigError: it is not a row for each client, nor a tuple of such.
    """
    clients = len(cohort)
    any_type = exchange.reduce == "rows" and not exchange.uplink
    for part in result_as_tuple(result):
        rows = isinstance(part, Tensor) and part.dim() > 1 and len(part) == clients
        if rows and (part.dtype == torch.float32 or any_type):
            continue
        got = type(part).__name__
        if isinstance(part, Tensor):
            got = f"{str(part.dtype).removeprefix('torch.')} {list(part.shape)}"
        raise ConfigError(
            f"The client function {name_of(exchange.function)} must return float32 rows [{clients}, ...], one for "
            f"each of these {clients} clients (or a tuple of such), got {got}. End it with 'return rows'; for one "
            "number per client return value_C.unsqueeze(1)."
        )
    return result_as_tuple(result)


# ---- all blocks of a worker --------------------------------------------------------------------------------------


def run_exchange_on_worker(worker: ClientWorker, exchange: Exchange) -> Partial:
    """Run an exchange on a worker's blocks of the cohort, which ``exchange.plan`` lists.

    Raises:
        ClientError: the function failed for a client.
    """
    if exchange.collect is not None:
        return Partial(worker.held.pop(exchange.collect), keeps=bool(worker.rows.tensors))
    if exchange.hold:
        worker.held = {
            ticket: nodes for ticket, nodes in worker.held.items() if ticket in exchange.hold.wanted
        }
    plan = exchange.plan
    values = exchange.values
    code = (exchange.function, exchange.shared, [stage.transform for stage in exchange.uplink])
    # Users' code must draw the same numbers on any worker.
    needs_seed = worker.own_code or global_random_generators.contains_user_code(code)
    kind = memory_usage_key(exchange)
    sums = _BlockResultAccumulator(exchange)

    def for_block() -> Exchange:
        return replace(request, shared=lent.for_block()) if lent else request

    def compute(begin: int, end: int) -> BlockResult:
        worker.switch_to_round_data(plan.began(begin))
        cohort = Cohort(
            worker,
            plan,
            begin,
            end,
            request.measure,
            request.statistics_S,
            exchange=request.number,
            latest_S=request.latest_S,
        )
        if not needs_seed:
            return _run_or_explain(cohort, request)
        round = int(cohort.tasks.key_rounds(plan.round, len(cohort))[0])
        global_random_generators.seed(worker.seed, round, "block", *cohort.ids_C[:1].tolist(), request.number)
        return _run_or_explain(cohort, for_block())

    def trial(few: RoundPlan) -> ClientState:
        cohort = Cohort(worker, few, 0, len(few.ids_C), True, request.statistics_S)
        _run_or_explain(cohort, for_block())
        return cohort.state

    with gpu_arithmetic(worker.device, worker.arithmetic):
        worker.prepare_for_clients(plan.ids_C)
        moved = worker.stacks.alone(
            lambda: [
                move_value_to_device(worker.server.device_copy_if_current(v), worker.device) for v in values
            ]
        )
        request = exchange if all(map(operator.is_, moved, values)) else exchange.with_values(moved)
        lent = (
            ServerValueCopies(request.shared)
            if needs_seed and global_random_generators.contains_user_code(code[:2])
            else None
        )
        max_clients = client_batch_size_limit(worker, kind, plan, trial)
        with (
            global_random_generators.restore_generators_on_exit() if needs_seed else contextlib.nullcontext()
        ):
            for block, (begin, end) in enumerate(itertools.pairwise(plan.bounds.tolist()), plan.first):
                pieces = _split_block_by_attack_period(exchange, begin, end)
                stacks = (worker.stacks.over(kind, a, b, compute, max_clients) for a, b in pieces)
                sums.add(block, itertools.chain.from_iterable(stacks))
        partial = sums.partial(keeps=bool(worker.rows.tensors))
        return _keep_sums_on_worker(worker, partial, exchange.hold.ticket) if exchange.hold else partial


def _split_block_by_attack_period(exchange: Exchange, begin: int, end: int) -> list[tuple[int, int]]:
    """Split a block of asynchronous clients into (begin, end) ranges that started under the same active attacks."""
    version_C = exchange.plan.tasks.version_C
    turns = exchange.plan.attack_turns
    if version_C is None or not turns:
        return [(begin, end)]
    period_C = np.searchsorted(turns, version_C[begin:end], side="right")
    cuts = begin + 1 + np.flatnonzero(np.diff(period_C))
    return list(itertools.pairwise([begin, *cuts.tolist(), end]))


def _keep_sums_on_worker(worker: ClientWorker, partial: Partial, ticket: int) -> Partial:
    """Keep a reply's sums on the worker. Return the reply with only a bound on their magnitude."""
    worker.held[ticket] = partial.nodes
    extremes = [extreme for parts in partial.nodes.values() for part in parts for extreme in part.aminmax()]
    return replace(partial, nodes={}, bound=torch.stack(extremes).abs().sum().item())


def memory_usage_key(exchange: Exchange) -> Hashable:
    """Return a key that tells apart exchanges that may need different amounts of memory."""
    functions = (getattr(f, "func", f) for f in (exchange.function, *exchange.shared) if callable(f))
    names = (getattr(f, "__qualname__", type(f).__qualname__) for f in functions)
    return (*names, bool(exchange.uplink), bool(exchange.record))


def move_value_to_device(value: Any, device: torch.device) -> Any:
    """Return a broadcast value as client functions receive it: on their device, with aligned memory."""
    if isinstance(value, LazyTable) and device.type == "cpu" and value.rows[0].is_cpu:
        return value  # its copy will be aligned
    if isinstance(value, Table):
        return replace(value, rows_GP=move_value_to_device(value.rows_GP, device))
    return align_tensor(value.to(device)) if isinstance(value, Tensor) else value


class _BlockResultAccumulator:
    """Accumulates the results of a worker's blocks into its reply."""

    def __init__(self, exchange: Exchange) -> None:
        plan = exchange.plan
        self._reduce = exchange.reduce
        self._partial = Partial(
            weight=float(plan.weight_C.sum()) if self._reduce == "mean" else len(plan.ids_C)
        )
        self._tree = SummationTree(plan.blocks)
        self._begun = False
        self._grouped = exchange.group_N is not None
        self._reports: list[dict[str, Tensor]] = []
        self._bits: list[Tensor] = []

    def add(self, block: int, stacks: Iterator[BlockResult]) -> None:
        """Add a block, given the results of the vectorised batches into which it was split."""
        parts = map(self._record_result, stacks)
        if self._reduce == "rows":
            self._partial.rows += parts
            return
        total = functools.reduce(add_partial_sums, parts)
        if self._reduce != "none":
            self._tree.add((0, block), total)

    def _record_result(self, result: BlockResult) -> Parts:
        """Record a block's reports, bits and work. Return its parts, which are not kept here."""
        self._reports.append(result.reports)
        if result.bits_C is not None:
            self._bits.append(result.bits_C)
        self._partial.work = (
            self._partial.work.extend_with_later_steps(result.work) if self._begun else result.work
        )
        self._begun = True
        rows = self._reduce == "rows" or self._grouped
        sent = result.parts[1:] if self._grouped else result.parts  # the first part numbers the groups
        self._partial.width = sum(part[0].numel() if rows else part.numel() for part in sent)
        self._partial.moved = result.moved
        return result.parts

    def partial(self, keeps: bool) -> Partial:
        """Return the worker's reply; ``keeps`` says whether its clients keep state between rounds."""
        partial = self._partial
        partial.nodes = self._tree.nodes
        partial.keeps = keeps
        partial.reports = concat_client_reports(
            [{name: _concat_to_numpy([v]) for name, v in part.items()} for part in self._reports]
        )
        partial.bits_C = _concat_to_numpy(self._bits) if self._bits else None
        return partial


def _concat_to_numpy(parts: list[Tensor]) -> np.ndarray:
    """Concatenate tensors into a new NumPy array."""
    joined = torch.cat(parts) if len(parts) > 1 else parts[0]
    return joined.cpu().numpy().copy()


# ---- failures --------------------------------------------------------------------------------------------------


def _run_or_explain(cohort: Cohort, exchange: Exchange) -> BlockResult:
    """Return the result of ``run_block``, or explain its error. If memory ran out, the caller tries fewer clients.

    Raises:
        ClientError: code failed for a client.
        ConfigError: memory ran out after clients had written to rows that they keep.
    """
    try:
        return run_block(cohort, exchange)
    except (ConfigError, ClientError, Changed):
        raise
    except Exception as error:
        if not is_out_of_memory(error):
            raise ClientError(_blame(cohort, exchange, error)) from None
        if not cohort.state.changed:
            raise
        raise ConfigError(
            f"Memory ran out while {len(cohort)} clients changed the rows that they keep, so they cannot begin again "
            f"with fewer at once ({' '.join(str(error).split())[:120]}). Use a smaller Execution.block, or fewer "
            "actors on a machine."
        ) from None


def _blame(cohort: Cohort, exchange: Exchange, error: Exception) -> str:
    """Return an error message that names the failing client, found by running each alone; all, if none fails alone."""
    who = f"clients {cohort.ids_C[0]}..{cohort.ids_C[-1]} (when vectorised together; none of them alone)"
    for c, i in enumerate(cohort.ids_C):
        alone = Cohort(cohort.worker, cohort.plan, cohort.begin + c, cohort.begin + c + 1, measure=True)
        try:
            shared = tuple(_slice_client_row(value, c, len(cohort)) for value in exchange.shared)
            run_block(alone, replace(exchange, shared=shared, sums=False))
        except Exception as client_error:
            who = f"client {i}"
            if client_error.__context__ is error:  # the batch's error is the same one again
                client_error.__context__ = None
            error = client_error
            break
    trace = short_traceback(error)
    return f"{type(error).__name__} for {who} in round {cohort.round}: {error}\n\n{trace}"


def _slice_client_row(value: Any, c: int, number: int) -> Any:
    """Client c's row of a tensor with a row for each client; any other value unchanged."""
    if isinstance(value, Tensor) and value.dim() > 1 and len(value) == number:
        return value[c : c + 1]
    return value
