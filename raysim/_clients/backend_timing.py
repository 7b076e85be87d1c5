"""Time backends on a worker, and remember the times of a kind of GPU for later runs."""

from __future__ import annotations

import contextlib
import hashlib
import json
import math
import time
import warnings
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from raysim._clients.client_blocks import RoundPlan
from raysim._clients.hardware import gpu_memory
from raysim._clients.hardware.global_random_generators import restore_generators_on_exit
from raysim._clients.hardware.hardware_fingerprint import kernels
from raysim._clients.hardware.out_of_memory_retry import AdaptiveBatcher
from raysim._clients.training.training_inputs_and_result import LocalStep, LocalTraining
from raysim._clients.worker import ClientWorker
from raysim._core.files.atomic_writes import staged_file
from raysim._core.gpu_precision_settings import with_gpu_arithmetic
from raysim._core.optimizer_interface import Optimizer
from raysim._core.plugin import ConfigError

STEPS = 2
"""Local steps of the largest client in a brief timing. The others take fewer, in proportion."""
REPEATS = 2
"""Timings after the warm-up in a brief timing. The shortest counts, since other work can only slow one down."""
LOOPED = 4
"""Clients on which a brief timing tries a loop, whose time grows in proportion."""
MOST_ROWS = 256
"""Rows up to which a timing repeats clients for the trials of a sweep."""
UNCROWDED = 0.9
"""Share of a worker's GPU memory that others must leave free, before and after a timing, for it to be remembered."""


class TimingRequest(NamedTuple):
    """What to time.

    Args:
        choices: the candidates; see ``backends.backend_of``.
        plan: one block of clients.
        is_brief: take a few steps instead of the whole training, and remember the times.
        may_time: False to return only what is remembered.
        trials: runs that train together, each with a row for each client.
        optimizer: takes the place of the run's; None to keep that.
    """

    choices: tuple[str, ...]
    plan: RoundPlan
    is_brief: bool = False
    may_time: bool = True
    trials: int = 1
    optimizer: Optimizer | None = None


class Timings(NamedTuple):
    """The seconds of each choice, infinite for those that fail; and whether an earlier run has measured them."""

    seconds: dict[str, float]
    is_remembered: bool = False

    @property
    def fastest(self) -> str | None:
        """The fastest choice; None if none has a time."""
        best = min(self.seconds, key=self.seconds.__getitem__, default=None)
        return best if best and math.isfinite(self.seconds[best]) else None


@with_gpu_arithmetic
def time_choices(worker: ClientWorker, request: TimingRequest) -> Timings:
    """Return the times of the choices. The worker keeps its backend."""
    before = worker.backend_name
    file = _find_memory_file(worker, request) if request.is_brief else None
    try:
        with warnings.catch_warnings(), restore_generators_on_exit():
            warnings.simplefilter("ignore")  # a choice that fails is no concern of the user's
            remembered = Timings(_read_seconds(file, request.choices), is_remembered=True)
            # The network's code may have changed since.
            if remembered.fastest and worker.try_backend(remembered.fastest):
                return remembered
            if not request.may_time:
                return Timings({})
            was_crowded = _is_gpu_crowded(worker)
            found = Timings({choice: _time_choice(worker, choice, request) for choice in request.choices})
    finally:
        worker.release()
        worker.set_backend(before)
    if file and found.fastest and not (was_crowded or _is_gpu_crowded(worker)):
        with contextlib.suppress(OSError, ConfigError):  # the next run then times them again
            file.parent.mkdir(parents=True, exist_ok=True)
            with staged_file(file) as staged:
                staged.write_text(json.dumps(found.seconds))
    return found


def _is_gpu_crowded(worker: ClientWorker) -> bool:
    """Return whether others hold memory that the worker could use. They may also compute, or leave a stack no room."""
    worker.release()
    usable = gpu_memory.usable_bytes(worker.device)
    return usable is not None and gpu_memory.available_gpu_bytes()[0] + worker.on_device < UNCROWDED * usable


def _time_choice(worker: ClientWorker, choice: str, request: TimingRequest) -> float:
    """Return the seconds for all rows of the block after a warm-up, or infinity if the choice fails."""
    plan = request.plan
    clients = len(plan.ids_C)
    trials = min(request.trials, max(1, MOST_ROWS // clients))
    timed, factor = clients * trials, 1.0
    worker.release()
    if not worker.try_backend(choice):
        return math.inf
    if request.is_brief:
        steps_C = plan.steps_C(worker.local, worker.examples.shards.sizes_N[plan.ids_C])
        # A stack takes the steps of its largest client and a loop those of all, so their ratio must stay.
        exact_C = steps_C * min(1, STEPS / steps_C.max())
        steps_C = np.rint(exact_C).astype(np.int64)
        plan = replace(plan, tasks=replace(plan.tasks, steps_C=steps_C))
        timed = int(np.count_nonzero(steps_C)) * trials
        if not worker.backend.stacks:
            timed = min(timed, LOOPED)
            factor = float(trials * exact_C.sum() / steps_C.repeat(trials)[:timed].sum())
    step = LocalStep(request.optimizer or worker.local.optimizer, 0.0)
    stacks = AdaptiveBatcher(worker.device, worker.release)
    try:
        x_P = worker.network.initial().to(worker.device)
        repeats = 1 + (REPEATS if request.is_brief else 1)
        seconds = [_time_training(worker, stacks, plan, x_P, step, trials, timed) for _ in range(repeats)]
    except Exception:  # if the backend is not the cause, the run reports it
        return math.inf
    return min(seconds[1:]) * factor


def _time_training(
    worker: ClientWorker,
    stacks: AdaptiveBatcher,
    plan: RoundPlan,
    x_P: Tensor,
    step: LocalStep,
    trials: int,
    rows: int,
) -> float:
    """Return the seconds in which the first rows train, until the device is done."""

    def train(a: int, b: int) -> None:
        batches = worker.batches(plan, 0, len(plan.ids_C)).repeated(trials).part(a, b, worker.width)
        worker.backend.train(LocalTraining(x_CP=worker.buffer(b - a), start=x_P, batches=batches, step=step))

    begin = time.perf_counter()
    list(stacks.over("timing", 0, rows, train))
    if worker.device.type == "cuda":
        torch.cuda.synchronize()
    return time.perf_counter() - begin


def _find_memory_file(worker: ClientWorker, request: TimingRequest) -> Path | None:
    """Return the file for this GPU and share of it, its libraries, the network and the sizes; None without a home."""
    network = worker.network
    machine = kernels(worker.device.type)
    steps_C = request.plan.steps_C(worker.local, worker.examples.shards.sizes_N[request.plan.ids_C])
    facts = (
        [machine.get(name) for name in ("gpu", "cuda", "cudnn", "torch")],
        gpu_memory.usable_bytes(worker.device),
        round(2 * math.log2(steps_C.max() / steps_C.mean())),
        [type(layer).__qualname__ for layer in network.module.modules()],
        [tuple(p.shape) for p in network.module.parameters()],
        network.P,
        worker.dataset.x_train.shape[1:],
        worker.largest_batch(),
        worker.local.accumulate,
        (len(request.plan.ids_C) * request.trials).bit_length(),
        network.autocast,
        worker.arithmetic,
    )
    name = hashlib.sha256(repr(facts).encode()).hexdigest()[:32]
    try:
        return Path.home() / ".cache" / "raysim" / "backends" / f"{name}.json"
    except RuntimeError:
        return None


def _read_seconds(file: Path | None, choices: tuple[str, ...]) -> dict[str, float]:
    """Return the remembered times; nothing if the file is missing or damaged, or lacks a choice."""
    try:
        stored = json.loads(file.read_text()) if file else {}
        return {choice: float(stored[choice]) for choice in choices}
    except (OSError, ValueError, KeyError, TypeError):
        return {}
