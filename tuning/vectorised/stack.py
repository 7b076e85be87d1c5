"""Computes the clients of T trials as the rows of one batch (a stack), ordered by client, then by trial.

A row is one client of one trial. Data, batches and random keys are the client's, and the same in every trial, as in
separate runs. Rows kept from round to round belong to a client and a trial, and have the number client * T + trial.
Since clients with fewer steps come last, a block is a rectangle: some clients times some trials.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, cast

import numpy as np
import torch
from torch import Tensor

from raysim._clients.batches import Batches
from raysim._clients.client_blocks import RoundPlan
from raysim._clients.client_state import ClientState
from raysim._clients.cohort import Cohort
from raysim._clients.hardware import threads
from raysim._clients.hardware.clients_per_gpu_batch import client_batch_size_limit
from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.rows.gossip_mixing import Mixing
from raysim._clients.training.per_layer_optimizer import bind_layer_shapes
from raysim._clients.training.per_trial_hyperparameters import copy_with_per_row_values
from raysim._clients.training.training_inputs_and_result import LocalStep
from raysim._clients.user_training.listed_rates import Equivalent
from raysim._clients.work_counts import Work
from raysim._clients.worker import ClientWorker, WorkerSetup
from raysim._core.gpu_precision_settings import with_gpu_arithmetic
from raysim._core.local_training_settings import Local
from raysim._core.optimizer_interface import Optimizer
from raysim._core.plugin import Rate, is_per_step_schedule
from raysim._exchange.channel.requests_and_replies import Exchange, Partial, Reduce, name_of
from raysim._exchange.channel.run_client_function import (
    BlockResult,
    Parts,
    memory_usage_key,
    move_value_to_device,
    run_block,
)
from raysim._exchange.channel.server_value_copies import ServerValueCopies
from raysim._exchange.channel.update_sum_fast_path import (
    can_sum_in_client_function,
    only_returns_cohort_update,
)
from raysim.rules.averaging import local_update
from raysim.rules.fedprox import proximal_update

from .merge_hyperparameters import (
    NotStackable,
    PerTrialPlugin,
    differing_fields,
    expand_for_trial_rows,
    merge_values,
)
from .trial import GossipRequest
from .vectorise_user_rules import can_merge_requests, is_elementwise_function, require_vectorisable_calls

Numbers = tuple[Any, Any, Sequence[Rate], Sequence[Equivalent | None]]


@dataclass(frozen=True)
class VectorisedCohortPlan:
    """The cohort of a stack: every client once for each trial, divided into blocks.

    Args:
        base: one trial's cohort.
        rows: the stack's rows as a cohort, in its blocks.
        trials: numbers of the trials, [T].
        every: number of all trials, by which kept rows are numbered: client * every + trial.
    """

    base: RoundPlan
    rows: RoundPlan
    trials: np.ndarray
    every: int

    @property
    def client_state_row_ids(self) -> np.ndarray:
        """The numbers of the rows that clients keep."""
        return (self.base.ids_C[:, None] * self.every + self.trials).reshape(-1)

    @classmethod
    def of(cls, base: RoundPlan, trials: np.ndarray, rows: int, every: int) -> VectorisedCohortPlan:
        """Return the stack of some trials in blocks of about ``rows`` rows."""
        T, C = len(trials), len(base.ids_C)
        pieces = -(-T // rows)
        cuts = np.arange(pieces + 1) * T // pieces
        if T == 1 and base.blocks > 1:  # of a measurement, whose clients may be ordered only within these
            bounds = base.bounds
        elif pieces == 1:
            blocks = -(-C // max(1, rows // T))
            bounds = np.arange(blocks + 1) * C // blocks * T
        else:
            bounds = np.append((np.arange(C)[:, None] * T + cuts[:-1]).reshape(-1), C * T)
        ids, weight = np.repeat(base.ids_C, T), np.repeat(base.weight_C, T)
        tasks = base.tasks.of(np.arange(C * T) // T)
        stacked = RoundPlan(base.round, ids, weight, bounds, 0, len(bounds) - 1, base.lr, tasks)
        return cls(base, stacked, trials, every)

    def client_and_trial_bounds(self, begin: int, end: int) -> tuple[int, int, int, int]:
        """Return the first client and trial of some rows, and those after the last: (client, client, trial, trial).

        The rows begin..end-1 are some trials of one client, or all trials of one or more.
        """
        T = len(self.trials)
        client, first = divmod(begin, T)
        if end - begin < T:
            return client, client + 1, first, first + end - begin
        return client, end // T, 0, T


class StackedCohort(Cohort):
    """Some rows of a stack, which a client function treats as clients.

    Args:
        worker: data and memory of this process.
        stack: the stack's plan.
        begin: first of the rows.
        end: one past the last.
        request: the exchange, with merged values.
        numbers: the merged local optimiser, its learning rate in this round, each trial's number or schedule, and
            the equivalent of each trial's torch optimiser.
    """

    def __init__(
        self,
        worker: ClientWorker,
        stack: VectorisedCohortPlan,
        begin: int,
        end: int,
        request: Exchange,
        numbers: Numbers,
    ) -> None:
        a, b, first, last = stack.client_and_trial_bounds(begin, end)
        self.stack, self.clients, self.trials = stack, b - a, (first, last)
        self.request = request.with_values(map(self.value, request.values))
        """The exchange with the values for these rows."""
        self.merges_trials = len(stack.trials) > 1
        state = ClientState(worker.rows, stack.client_state_row_ids[begin:end], request.measure)
        super().__init__(
            worker,
            stack.rows,
            begin,
            end,
            request.measure,
            self.request.statistics_S,
            state,
            request.number,
            self.request.latest_S,
        )
        self.postponed: list[Callable[[], None]] | None = None
        """See ``Batches``."""
        self.sharing = stack.every
        """The number of trials that are taken to share the work on its batches."""
        optimizer, lr, rates, equivalents = numbers
        self._equivalents = equivalents[first:last]
        self._others = ", ".join(optimizer.fields) if isinstance(optimizer, PerTrialPlugin) else ""
        stepping, lr = self.value(optimizer), self.value(lr)
        if isinstance(lr, Tensor):  # for optimisers and rules that read it
            stepping = copy_with_per_row_values(stepping, lr=lr)
        self.step = replace(self.step, optimizer=stepping, lr=lr, factor_CKG=self._factors(rates[first:last]))

    def _factors(self, rates: Sequence[Rate]) -> np.ndarray | None:
        """Return the size of each row's steps relative to their mean; None if no schedule counts steps."""
        if not any(map(is_per_step_schedule, rates)):
            return None
        stretch, steps_C = self.worker.examples.shards.stretch(self.worker.local), self.steps_C[:: len(rates)]
        each = [stretch.factors(rate, np.full(len(steps_C), self.round), steps_C) for rate in rates]
        return np.stack(each, 1).reshape(len(self), *each[0].shape[1:])

    def _listed_rates(self, round_C: np.ndarray, steps_C: np.ndarray, done_C: np.ndarray) -> np.ndarray:
        """Return the rates of each row's own trial."""
        T, each = len(self._equivalents), []
        for t, of in enumerate(self._equivalents):
            assert of is not None
            assert of.rates is not None
            each.append(
                of.rates.of_clients(
                    [cast("float", of.local.optimizer.lr)], round_C[t::T], steps_C[t::T], done_C[t::T]
                )
            )
        return np.stack(each, 1).reshape(len(self), *each[0].shape[1:])

    def value(self, value: Any) -> Any:
        """Return a merged value for the rows of this block."""
        return expand_for_trial_rows(value, *self.trials, self.clients)

    @property
    def local(self) -> Local:
        """Local training.

        Raises:
            NotStackable: the optimisers of the trials differ, and the rule reads them.
        """
        if self._others:
            raise NotStackable(f"the rule reads the local optimiser, whose {self._others} differs")
        return copy_with_per_row_values(self.worker.local, optimizer=self.step.optimizer)

    def batches(self, a: int, b: int) -> Batches:
        """Return this round's batches of rows a to b, which are the same in every trial."""
        T, begin, end = len(self.stack.trials), self.begin + a, self.begin + b
        first, last = begin // T, -(-end // T)
        clients = self.worker.batches(self.stack.base, first, last)
        if T == 1:
            clients.trials = self.sharing
            clients.postponed = self.postponed
        return self._resume_batches(clients.repeated(T).part(begin - first * T, end - first * T), a, b)


class PerTrialAccumulator:
    """Collects what the blocks of a stack return, by trial.

    Args:
        plan: the stack's plan.
        reduce: "mean" sums the rows by weight, "sum" plainly, "rows" keeps them, "none" drops them.
        device: the device that holds the rows.
    """

    def __init__(self, plan: VectorisedCohortPlan, reduce: str, device: torch.device) -> None:
        self.plan, self.reduce, self.device = plan, reduce, device
        self.sums: list[Tensor] = []
        self.rows: list[tuple[Tensor, ...]] = []
        self.reports: dict[str, list[Tensor]] = {}
        self.bits: list[Tensor] = []
        self.shapes: list[torch.Size] = []
        self.moved: int | None = None
        self.work: Work | None = None
        self._totals: list[Tensor] = []

    def add(self, parts: Parts, cohort: Cohort, reduce: Reduce) -> Parts:
        """Add some rows to the sums of their trials: all of them, or none if memory runs out."""
        if any(p.dim() != 2 for p in parts):
            raise NotStackable(f"clients return {[tuple(p.shape) for p in parts]} for {len(cohort)} rows")
        if reduce == "rows":
            self.rows.append(tuple(p.clone() for p in parts))
        else:
            self._add_weighted(
                parts, *self.plan.client_and_trial_bounds(cohort.begin, cohort.begin + len(cohort))
            )
        self.shapes = [p.shape[1:] for p in parts]
        return ()

    def note(self, result: BlockResult, rows: int) -> None:
        """Keep the reports and bits of so many rows, and their sum if a single trial's function has made it."""
        self._totals += result.parts
        for name, value_C in result.reports.items():
            if value_C.shape != (rows,):
                raise NotStackable(f"metric {name!r} has shape {tuple(value_C.shape)} for {rows} rows")
            self.reports.setdefault(name, []).append(value_C)
        if result.bits_C is not None:
            self.bits.append(result.bits_C)
        self.moved = result.moved
        self.work = self.work.extend_with_later_steps(result.work) if self.work else result.work

    def add_deferred_sums(self) -> None:
        """Add the sums that ``note`` has kept, once any postponed jobs have filled them."""
        for total in self._totals:
            self.shapes = [total.shape]
            self.sums = [self.sums[0].add_(total) if self.sums else total.unsqueeze(0).clone()]
        self._totals.clear()

    def _add_weighted(self, parts: tuple[Tensor, ...], a: int, b: int, first: int, last: int) -> None:
        if not self.sums:
            self.sums = [p.new_zeros(len(self.plan.trials), *p.shape[1:]) for p in parts]
        weight = torch.from_numpy(self.plan.base.weight_C[a:b]).to(self.device, torch.float32)
        if self.reduce == "sum":
            weight = torch.ones_like(weight)
        # This may copy, so do it before anything is added.
        columns = [part.reshape(b - a, -1).t() for part in parts]
        for total, column in zip(self.sums, columns, strict=True):
            total[first:last].view(-1).addmv_(column, weight)

    def partials(self, keeps: bool) -> list[Partial]:
        """Return the results of each trial; ``keeps`` is true if clients keep rows from round to round."""
        T, width = len(self.plan.trials), sum(s.numel() for s in self.shapes)
        weight_C = self.plan.base.weight_C
        by_trial = lambda parts: torch.cat(parts).cpu().numpy().reshape(-1, T)
        reports = {name: by_trial(parts) for name, parts in self.reports.items()}
        bits = by_trial(self.bits) if self.bits else None
        partials = [
            Partial(
                reports={name: value[:, t].copy() for name, value in reports.items()},
                bits_C=None if bits is None else bits[:, t].copy(),
                width=width,
                keeps=keeps,
                work=self.work or Work(),
                weight=float(weight_C.sum()) if self.reduce == "mean" else len(weight_C),
                moved=self.moved,
            )
            for t in range(T)
        ]
        if self.reduce == "rows":
            columns = [torch.cat(parts) for parts in zip(*self.rows, strict=True)]
            for t, partial in enumerate(partials):
                partial.rows = [tuple(rows[t::T] for rows in columns)]
        elif self.reduce != "none":
            for t, partial in enumerate(partials):
                # copies, since a rule that keeps a view would keep the sums of all trials
                partial.nodes = {(0, 0): tuple(part[t].clone() for part in self.sums)}
        return partials


APART = 2
"""Factor for the blocks of a trial that sums by itself, and so needs no copies of its model to start from."""
SHARING = 3
"""The trials for which a divisible stack of any size chooses its algorithms."""


def _can_train_trials_in_parallel(call: Exchange, worker: ClientWorker, trials: int) -> bool:
    """Return whether each of so many trials is to train on one core, beside others; the bits are the same.

    That spares the cores most of their waiting for each other. The client function must not read its result.
    """
    cores = threads.for_clients()
    busy = trials / (cores * math.ceil(trials / cores))
    is_plain = only_returns_cohort_update(call.function) and can_sum_in_client_function(call, worker)
    return (
        (is_plain or call.function in (local_update, proximal_update))
        and trials >= cores > 1
        and busy >= 0.75
    )


class VectorisedWorker:
    """The clients of all trials.

    Args:
        setup: the first trial's experiment, ready to run.
        device: the device to compute on.
        optimizers: local optimiser of each trial.
        rows: rows in a block.
        is_divisible: see ``splittable_stacks.py``.
    """

    def __init__(
        self,
        setup: WorkerSetup,
        device: torch.device | str,
        optimizers: Sequence[Optimizer],
        rows: int,
        is_divisible: bool = False,
    ) -> None:
        self.setup, self.worker = setup, ClientWorker(setup, device)
        self.device, self.rows, self.arithmetic = self.worker.device, self.worker.rows, setup.arithmetic
        self.optimizers = [
            bind_layer_shapes(optimizer, self.worker.layout.parameters) for optimizer in optimizers
        ]
        self.block = rows
        self.is_divisible = is_divisible
        self.guarded_block = 0
        """The clients in a block of a single run, if the rule is guarded; see ``vectorise_user_rules.py``."""
        self._plan: VectorisedCohortPlan | None = None
        self._planned_rows = rows
        self._postponed: list[Callable[[], None]] | None = None
        self.equivalents: Sequence[Equivalent | None] = [None] * len(optimizers)
        self._numbers: tuple[tuple[int, ...], Any] | None = None

    def set_facts(self, **facts: bool) -> None:
        """Train with other ``NetworkFacts`` from now on."""
        worker = self.worker
        worker.network.set_facts(replace(worker.network.facts, **facts))
        worker.set_backend(worker.backend_name)

    def convolve_strictly(self) -> None:
        """Keep the default of TF32 out of convolutions from now on."""
        self.arithmetic = self.worker.arithmetic = replace(self.arithmetic, tf32_convolutions=False)

    # ---- calls -----------------------------------------------------------------------------------------------

    @with_gpu_arithmetic
    def replies(self, calls: Sequence[Any], trials: Sequence[int]) -> list[Any]:
        """Return the answers to requests of one kind, in order.

        Raises:
            NotStackable: a client function cannot be run on such a stack.
        """
        if isinstance(calls[0], Exchange):
            return self._run_exchanges(calls, trials)
        if isinstance(calls[0], GossipRequest):
            return self._gossip_average_trials(calls, trials)
        kept = lambda call, trial: call.ids * len(self.optimizers) + trial
        pick = lambda call, trial: self.rows.pick(call.name, kept(call, trial)).cpu()
        return [pick(*each) for each in zip(calls, trials, strict=True)]

    def _gossip_average_trials(self, calls: Sequence[GossipRequest], trials: Sequence[int]) -> list[int]:
        """Average the rows of each trial with their neighbours, all trials at once; returns the width of the rows."""
        name, T = calls[0].name, len(self.optimizers)
        every = list(zip([call.mixing for call in calls], trials, strict=True))
        start = np.cumsum([0] + [m.start_C[-1] for m, _ in every])
        mixing = Mixing(
            np.concatenate([m.ids_C * T + t for m, t in every]),
            np.concatenate(
                [*(m.start_C[:-1] + a for (m, _), a in zip(every, start, strict=False)), start[-1:]]
            ),
            np.concatenate([m.neighbour_E * T + t for m, t in every]),
            np.concatenate([m.weight_E for m, _ in every]),
        )
        return [self.worker.mix(name, mixing)] * len(calls)

    def _run_exchanges(self, calls: Sequence[Exchange], trials: Sequence[int]) -> list[Partial]:
        """Run the same exchange of several trials, block by block."""
        first = calls[0]
        self.rows.admit((first.plan.ids_C[:, None] * len(self.optimizers) + np.array(trials)).reshape(-1))
        try:
            if rows := self._per_trial_block_rows(calls):
                # Each trial sums by itself, and all share the products of their examples.
                each = zip(calls, trials, strict=True)
                stacks = [self._run_in_blocks([call], [t], first.plan, rows) for call, t in each]
            else:  # a function's own sum would mix the trials
                as_rows = [replace(first, sums=False), *calls[1:]]
                stacks = [self._run_in_blocks(as_rows, trials, first.plan, self.block)]
            self._postponed = [] if _can_train_trials_in_parallel(first, self.worker, len(stacks)) else None
            so_far: Sequence[PerTrialAccumulator] = ()
            for so_far in zip(*stacks, strict=True):
                self._finish_block(so_far)
            return [partial for sums in so_far for partial in sums.partials(bool(self.rows.tensors))]
        except (MemoryError, torch.OutOfMemoryError, NotStackable):
            raise
        except Exception as error:
            text = str(error).splitlines()[0] if str(error) else ""
            raise NotStackable(
                f"{name_of(first.function)} fails in vectorised runs: {type(error).__name__}: {text}"
            ) from error

    def _per_trial_block_rows(self, calls: Sequence[Exchange]) -> int:
        """Return the rows of a block if each trial is to have its own blocks; else 0."""
        function = calls[0].function
        if self.guarded_block:
            require_vectorisable_calls(calls)
            if not is_elementwise_function(function) or any(map(callable, calls[0].shared)):
                if self.guarded_block == 1:
                    raise NotStackable(f"{name_of(function)} is called for one client at a time")
                return self.guarded_block
            if not can_merge_requests(calls):
                return APART * self.block
        return APART * self.block if self.is_divisible or self._factors(calls[0]) else 0

    def _finish_block(self, of_stacks: Sequence[PerTrialAccumulator]) -> None:
        """Run the postponed jobs side by side, and add up the results."""
        if self._postponed:
            threads.run_jobs(self._postponed, threads.for_clients())
            self._postponed.clear()
        for sums in of_stacks:
            sums.add_deferred_sums()

    def _factors(self, call: Exchange) -> bool:
        """Return whether the backend would sum the updates of the middle block without rows."""
        worker = self.worker
        # A later exchange keeps the blocks of the first, whose gradients the backend may still have.
        is_later = call.number > 0 and not call.measure and worker.network.facts.skips_padding
        if (
            not (can_sum_in_client_function(call, worker) or is_later)
            or worker.backend_name != "fused"
            or not worker.layout.plain
            or worker.local.keep_state
        ):
            return False
        bounds = VectorisedCohortPlan.of(
            call.plan, np.zeros(1, np.int64), APART * self.block, 1
        ).rows.bounds.tolist()
        middle = len(bounds) // 2
        batches = worker.batches(call.plan, bounds[middle - 1], bounds[middle])
        batches.trials = len(self.optimizers)
        return worker.backend.factors(batches, LocalStep.of(worker.local, 0.0, self.device))

    def _run_in_blocks(
        self, calls: Sequence[Exchange], trials: Sequence[int], base: RoundPlan, rows: int
    ) -> Iterator[PerTrialAccumulator]:
        """Run the exchanges of some trials as one stack, in blocks of so many rows. Yield the sums after each."""
        what = f"the input of {name_of(calls[0].function)}"
        merged = (
            merge_values(each, self.device, what) for each in zip(*[c.values for c in calls], strict=True)
        )
        request = calls[0].with_values(move_value_to_device(value, self.device) for value in merged)
        lr = merge_values([c.plan.lr for c in calls], self.device)
        rates, equivalents = [self.optimizers[t].lr for t in trials], [self.equivalents[t] for t in trials]
        numbers = self._merged_optimizer(tuple(trials)), lr, rates, equivalents
        return self._run_merged_request(
            request, self._cached_cohort_plan(base, np.array(trials), rows), numbers
        )

    def _run_merged_request(
        self, request: Exchange, plan: VectorisedCohortPlan, numbers: Numbers
    ) -> Iterator[PerTrialAccumulator]:
        worker, sums, T = (
            self.worker,
            PerTrialAccumulator(plan, request.reduce, self.device),
            len(plan.trials),
        )

        def compute(begin: int, end: int) -> None:
            cohort = StackedCohort(worker, plan, begin, end, request, numbers)
            cohort.postponed = self._postponed
            if self.is_divisible:
                cohort.sharing = SHARING
            try:
                sums.note(
                    run_block(cohort, self._with_writable_arguments(cohort.request), sums.add), end - begin
                )
            except Exception as error:
                if is_out_of_memory(error) and cohort.state.changed:
                    raise NotStackable("memory ran out while clients changed their state") from None
                raise

        def trial(few: RoundPlan) -> ClientState:
            small = VectorisedCohortPlan.of(few, plan.trials, T * len(few.ids_C), plan.every)
            cohort = StackedCohort(
                worker, small, 0, len(small.rows.ids_C), replace(request, measure=True), numbers
            )
            run_block(cohort, self._with_writable_arguments(cohort.request), lambda *_: ())
            return cohort.state

        kind = memory_usage_key(request)
        clients = client_batch_size_limit(worker, kind, plan.base, trial)
        most = clients and (lambda a, b: T * clients(a // T, -(-b // T)))
        for begin, end in itertools.pairwise(plan.rows.bounds.tolist()):
            for _ in worker.stacks.over(kind, begin, end, compute, most, together=T):
                pass
            yield sums

    def _with_writable_arguments(self, request: Exchange) -> Exchange:
        """A guarded rule's client function may write to its arguments, as in a single run."""
        if not self.guarded_block or request.function in (local_update, proximal_update):
            return request
        return replace(request, shared=ServerValueCopies(request.shared).for_block())

    def _cached_cohort_plan(self, base: RoundPlan, trials: np.ndarray, rows: int) -> VectorisedCohortPlan:
        """The plan of the stack, built again only if cohort, weights, trials or blocks change."""
        last = self._plan
        if (
            last is None
            or last.base.ids_C is not base.ids_C
            or last.base.round != base.round
            or last.base.tasks is not base.tasks
            or not np.array_equal(last.base.weight_C, base.weight_C)
            or not np.array_equal(last.trials, trials)
            or rows != self._planned_rows
        ):
            self._plan = last = VectorisedCohortPlan.of(base, trials, rows, len(self.optimizers))
            self._planned_rows = rows
        return last

    def _merged_optimizer(self, trials: tuple[int, ...]) -> Any:
        """The merged local optimisers of some trials, without their learning rate, which belongs to the round."""
        if self._numbers is None or self._numbers[0] != trials:
            chosen = [self.optimizers[t] for t in trials]
            fields = {
                name: merge_values([getattr(o, name) for o in chosen], self.device, f"local.optimizer.{name}")
                for name in differing_fields(chosen)
                if name != "lr"
            }
            self._numbers = trials, PerTrialPlugin(chosen[0], fields) if fields else chosen[0]
        return self._numbers[1]
