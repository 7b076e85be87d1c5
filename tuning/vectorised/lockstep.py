"""Advances the trials of one vectorised group (a stack) round by round together, and checkpoints them together."""

from __future__ import annotations

import functools
import json
import time
import zlib
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import numpy as np
import torch

from raysim._clients.client_blocks import RoundPlan
from raysim._clients.hardware import global_random_generators
from raysim._clients.hardware.hardware_fingerprint import kernels
from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._clients.neural_network.buffers_and_frozen_weights import NeedsPlainCopies
from raysim._clients.rows.personal_layers import server_model_with_personal_mean
from raysim._coordinator.audit.audit_on_worker import find_fault
from raysim._coordinator.audit.audit_schedule import Auditor
from raysim._coordinator.prepare import PreparedExperiment
from raysim._coordinator.replay.digests import Digests, RunDigests
from raysim._coordinator.replay.resuming import require_same_inputs
from raysim._coordinator.worker_group import pool_loss_and_accuracy
from raysim._core.common.equality import values_equal
from raysim._core.server_state import Server
from raysim._exchange.channel.requests_and_replies import Exchange
from raysim._experiment.simulation import Simulation
from raysim._experiment.storage import checkpoint
from raysim._experiment.storage.manifest import CheckpointError

from .evaluating import evaluate_models
from .merge_hyperparameters import NotStackable
from .stack import VectorisedWorker
from .trial import Measured, Request, VectorisedTrial
from .vectorise_user_rules import UserRuleGuard, needs_runtime_guard

_ROUNDING = ("may_factor", "skips_padding", "sums_updates")
"""The ``NetworkFacts`` that affect rounding. They are checkpointed, so that a resumed group computes the same bits."""


class LockstepTrials:
    """Trials that train in lockstep as one vectorised group. The constructor evaluates their initial model.

    Args:
        prepared: the first trial's experiment.
        simulations: experiments that differ only in numbers.
        block: the number of rows, one per client and trial, that are computed at once.
        plan: returns the cohort of a round.
        is_divisible: compute each trial so that its bits do not depend on the others; see ``splittable_stacks.py``.

    Attributes:
        round: the number of rounds so far.

    Raises:
        NotStackable: the trials cannot train together. The methods may raise this later too.
    """

    def __init__(
        self,
        prepared: PreparedExperiment,
        simulations: Sequence[Simulation],
        block: int,
        plan: Callable[[int], RoundPlan],
        is_divisible: bool = False,
    ) -> None:
        each = [replace(prepared.with_simulation(simulation), block=block) for simulation in simulations]
        optimizers = [trial.local.optimizer for trial in each]
        if (
            any(trial.local.is_own or trial.local.layers for trial in each)
            or len(set(map(type, optimizers))) > 1
        ):
            raise NotStackable("their torch optimisers have groups, or settings that raysim's lack")
        self._worker = VectorisedWorker(prepared.setup, prepared.device, optimizers, block, is_divisible)
        self._worker.equivalents = [trial.setup.equivalent for trial in each]
        if not self._worker.worker.backend.stacks:
            raise NotStackable("its network trains one client after the other on this device")
        self._way = "divisible" if is_divisible else len(simulations)
        self._guard = None
        if needs_runtime_guard(simulations[0].rule):
            self._worker.guarded_block = prepared.block
            self._guard = UserRuleGuard(simulations, self._worker.rows, prepared.P)
        self._prepared = replace(prepared, block=block)
        self.trials = [
            VectorisedTrial(trial, i, Server(prepared.initial()), plan, self._worker)
            for i, trial in enumerate(each)
        ]
        digests = RunDigests(
            replace(prepared, block=0) if is_divisible else self._prepared,
            self.trials[0].server.x_P,
            [kernels(prepared.device)],
            self._way,
        )
        for trial in self.trials:
            trial.coordinator.begin_digests(digests)
        self.round = 0
        self._has_own_code = global_random_generators.contains_user_code(list(simulations))
        groups = [[trial] for trial in self.trials] if is_divisible else [self.trials]
        self._auditors = [(group, Auditor(each[group[0].number], len(group))) for group in groups]
        self._audit_models(self.trials)
        self._evaluate(self.trials)

    @property
    def over(self) -> bool:
        """True if no trial has rounds left."""
        return self.round >= self._prepared.simulation.rounds or all(trial.over for trial in self.trials)

    @use_torch_defaults()
    def advance(
        self,
        rounds: int,
        watch: Callable[[float], object] | None = None,
        pauses: Callable[[], bool] = lambda: False,
    ) -> None:
        """Run up to ``rounds`` rounds, stopping early once ``pauses()`` is true; ``watch`` gets the fraction done."""
        until = self.round + rounds
        initial_rng_state = global_random_generators.state()
        torch_threads = torch.get_num_threads()  # a per-thread setting
        with ThreadPoolExecutor(len(self.trials), "trial", torch.set_num_threads, (torch_threads,)) as pool:
            try:
                while self.round < until and not self.over:
                    live = [t for t in self.trials if not t.over]
                    begin = time.perf_counter()
                    _run_round(self._worker, live, pool, self._check_user_rule)
                    if self._has_own_code and global_random_generators.state() != initial_rng_state:
                        raise NotStackable(
                            "a component draws from a global random generator, which each run seeds"
                        )
                    seconds = (time.perf_counter() - begin) / len(live)
                    due = [t for t in live if t.end_round(seconds)]
                    self._audit_models(live)
                    self._evaluate(due)
                    self.round += 1
                    if watch:
                        watch(self.round / self._prepared.simulation.rounds)
                    if pauses():
                        break
            except BaseException:
                for trial in self.trials:  # the pool waits for their threads
                    trial.worker_group.close()
                raise
        self._check_user_rule(is_thorough=True)

    def final_digests(self) -> list[Digests | None]:
        """Return the digests of each trial, with ``stack``: a name, its place and their number, to repeat them by."""
        found = [trial.coordinator.final_digests() for trial in self.trials]
        if self._way == "divisible":
            return [each and each | {"stack": [self._way, 0, 1]} for each in found]
        name = f"{zlib.crc32(json.dumps([each and each['models'] for each in found]).encode()):08x}"
        return [each and each | {"stack": [name, place, len(found)]} for place, each in enumerate(found)]

    def _check_user_rule(self, is_thorough: bool = False) -> None:
        if self._guard:
            self._guard.check(is_thorough)

    def release(self) -> None:
        """Free the memory for training. The trials refer to each other, so they are collected only much later."""
        self._worker.worker.release()

    def save(self, root: Path) -> None:
        """Write a checkpoint for each trial under ``root``. The first one holds the per-client state of all trials."""

        def save_rows(folder: Path) -> int:
            return checkpoint.save_rows(self._worker.rows, folder / "rows-0.safetensors")

        rounding = {name: getattr(self._worker.worker.network.facts, name) for name in _ROUNDING}
        rounding["tf32_convolutions"] = self._worker.arithmetic.tf32_convolutions
        for trial in self.trials:
            trial_folder = root / str(trial.number)
            trial_folder.mkdir()
            facts = trial.facts() | {"stack": [self.round, len(self.trials)]} | rounding
            checkpoint.save(trial_folder, trial.server, (lambda _: 0) if trial.number else save_rows, facts)

    @use_torch_defaults()
    def load(self, root: Path, round: int) -> None:
        """Continue from the checkpoints that ``save`` wrote after this round.

        Raises:
            CheckpointError: some are damaged, or of another round.
        """
        for trial in self.trials:
            saved = checkpoint.latest_checkpoint(root / str(trial.number))
            if saved is None or saved.manifest.get("stack") != [round, len(self.trials)]:
                raise CheckpointError(f"{root} holds no complete checkpoint of this vectorised group.")
            if not trial.number:
                require_same_inputs(trial.coordinator, saved.manifest)
                checkpoint.load_client_state_rows(
                    self._worker.rows, saved.rows(), self._prepared.shards.number * len(self.trials)
                )
                self._worker.set_facts(**{name: bool(saved.manifest.get(name)) for name in _ROUNDING})
                if not saved.manifest.get("tf32_convolutions"):
                    self._worker.convolve_strictly()
            trial.restore(saved)
        self.round = round

    def _evaluate(self, trials: list[VectorisedTrial]) -> None:
        """Add a row of metrics to each trial. A data set is evaluated once, for all global models, on first use."""
        for trial in trials:
            trial.coordinator.fill_personal_layers()

        @functools.cache
        def measure(part: str) -> list[Measured]:
            x_TP = torch.stack([server_model_with_personal_mean(trial.server) for trial in trials])
            by_model = evaluate_models(self._worker.worker, x_TP, part, apart=self._worker.is_divisible)
            return [pool_loss_and_accuracy(sums) for sums in by_model]

        for i, trial in enumerate(trials):
            trial.record_metrics(lambda part, i=i: measure(part)[i])

    def _audit_models(self, trials: list[VectorisedTrial]) -> None:
        for group, auditor in self._auditors:
            if members := [trial for trial in group if trial in trials]:
                self._audit_group(auditor, members)

    def _audit_group(self, auditor: Auditor, trials: list[VectorisedTrial]) -> None:
        """If an audit is due, run it on the model of a trial that has completed the most rounds."""
        server = max((trial.server for trial in trials), key=lambda server: server.round)
        look = functools.partial(find_fault, self._worker.worker)
        try:
            auditor.check(server, look, all(trial.over for trial in trials))
        except NeedsPlainCopies as error:
            raise NotStackable(f"an audit has failed ({error.state.plain.rstrip('.')})") from None


def _run_round(
    worker: VectorisedWorker, live: list[VectorisedTrial], pool: Executor, check: Callable[[], None]
) -> None:
    """Run one round of every live trial, batching compatible requests; ``check`` runs before and after each batch."""
    pending = [(trial, trial.begin_round(pool)) for trial in live]
    while groups := _group_requests([(trial, request) for trial, request in pending if request is not None]):
        pending = []
        for group in groups:
            requests = [request for _, request in group]
            numbers = [trial.number for trial, _ in group]
            check()
            replies = worker.replies(requests, numbers)
            check()
            pending += [(trial, trial.resume_round(a)) for (trial, _), a in zip(group, replies, strict=True)]
    check()


def _group_requests(
    asked: list[tuple[VectorisedTrial, Request]],
) -> list[list[tuple[VectorisedTrial, Request]]]:
    """Group the trials' requests to their clients so that each group can be computed as one batch."""
    groups: list[list[tuple[VectorisedTrial, Request]]] = []
    for trial, request in asked:
        group = next((g for g in groups if _can_batch_requests(g[0][1], request)), None)
        if group is None:
            groups.append([(trial, request)])
        else:
            group.append((trial, request))
    return groups


def _can_batch_requests(a: Request, b: Request) -> bool:
    """Return whether two requests can be computed as one batch, provided that their shared values can be merged."""
    if isinstance(a, Exchange) and isinstance(b, Exchange):

        def kind(e: Exchange) -> tuple[object, ...]:
            return (
                e.function,
                e.reduce,
                e.measure,
                len(e.shared),
                e.plan.round,
                e.name,
                e.repeat,
                e.uplink,
            )

        same_steps = values_equal(a.plan.tasks.steps_C, b.plan.tasks.steps_C)
        same_cohort = values_equal(a.plan.ids_C, b.plan.ids_C) and np.array_equal(
            a.plan.weight_C, b.plan.weight_C
        )
        same_keys = a.number == b.number or not global_random_generators.contains_user_code(a.function)
        return same_cohort and same_steps and same_keys and values_equal(kind(a), kind(b))
    if isinstance(a, Exchange) or isinstance(b, Exchange):
        return False
    return type(a) is type(b) and a.name == b.name
