"""Speed up the server's optimiser step for large models: on several cores with identical results, or on a GPU.

Both serve raysim's own optimisers alone. Those of users may create tensors on the CPU, draw random numbers or look at
the whole row, so they take the plain step.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Protocol, runtime_checkable

import torch
from torch import Tensor

from raysim._clients.hardware.malloc_tuning import release_free_heap
from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.hardware.server_on_device import StateOnDevice, move_to_cpu
from raysim._clients.hardware.threads import run_jobs
from raysim._clients.optimizer_formulas import by_coordinate
from raysim._clients.worker import ClientWorker
from raysim._core.gpu_precision_settings import gpu_arithmetic
from raysim._core.machine import mmap_tensor_pool
from raysim._core.optimizer_interface import Coefficient, Optimizer, Rows
from raysim._core.server_step import RunJobs, Stepped, Stepper

SLICE = 1 << 18
"""Numbers that a thread steps at once.

It is a multiple of every width of vector registers, so a number meets the same instructions as in the whole row.
"""
LARGE_MODEL = 2 * SLICE
"""Parameters from which threads, or copies to a GPU, take less time than they save."""


@runtime_checkable
class ParallelStepOptimizer(Protocol):
    """An optimiser whose step has large parts that do not depend on each other."""

    def update_in_jobs(
        self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: Coefficient, run: RunJobs
    ) -> None:
        """As ``Optimizer.update``; ``run`` does some jobs in any order, and returns when all are done."""
        ...


class CoreStepper(Stepper):
    """Divides a step among threads, with the bits of the plain step.

    Args:
        threads: number of threads, each of which has one thread in torch.
    """

    def __init__(self, threads: int) -> None:
        self.threads = threads

    def step(
        self, optimizer: Optimizer, x_P: Tensor, grad_P: Tensor, state: Mapping[str, Tensor], lr: float
    ) -> Stepped:
        """See ``Stepper``. If the experiment gives torch several threads, these already divide the step."""
        if x_P.nbytes >= mmap_tensor_pool.LARGE:
            release_free_heap()  # the copies of model and state take the place of the gradients of training
        if _is_large_builtin_cpu_step(optimizer, x_P, grad_P) and torch.get_num_threads() == 1:
            if isinstance(optimizer, ParallelStepOptimizer):
                return self._step_in_parallel_jobs(
                    optimizer, x_P, grad_P, _state_with_defaults(optimizer, x_P, state), lr
                )
            if by_coordinate(optimizer, x_P.device):
                return self._step_in_slices(
                    optimizer, x_P, grad_P, _state_with_defaults(optimizer, x_P, state), lr
                )
        return super().step(optimizer, x_P, grad_P, state, lr)

    def _step_in_slices(
        self, optimizer: Optimizer, x_P: Tensor, grad_P: Tensor, state: Rows, lr: float
    ) -> Stepped:
        """Copy and step each slice while it is in the cache."""
        names = _state_names(optimizer, x_P)
        new_P = mmap_tensor_pool.empty(x_P)
        wide = {name: mmap_tensor_pool.empty(state[name]) for name in names if state[name].shape == x_P.shape}

        def step_slice(part: slice) -> Rows:
            counters = {name: state[name].clone() for name in names if name not in wide}
            cut = {name: row_P[part].copy_(state[name][part]) for name, row_P in wide.items()}
            rows = {name: value.unsqueeze(0) for name, value in (cut | counters).items()}
            x_1K = new_P[part].copy_(x_P[part]).unsqueeze(0)
            optimizer.update(x_1K, grad_P[part].clone().unsqueeze(0), rows, lr)
            return counters

        bounds = [*range(0, len(x_P) - SLICE + 1, SLICE), len(x_P)]
        counters = self._run_jobs(
            functools.partial(step_slice, slice(*ends)) for ends in itertools.pairwise(bounds)
        )
        return Stepped(new_P, state | wide | counters[0])

    def _step_in_parallel_jobs(
        self, optimizer: ParallelStepOptimizer, x_P: Tensor, grad_P: Tensor, state: Rows, lr: float
    ) -> Stepped:
        given = (x_P, grad_P, *state.values())
        x_1P, grad_1P, *rows = self._run_jobs(
            functools.partial(mmap_tensor_pool.copy, row.unsqueeze(0)) for row in given
        )
        named = dict(zip(state, rows, strict=True))
        optimizer.update_in_jobs(x_1P, grad_1P, named, lr, self._run_jobs)
        return Stepped(x_1P[0], {name: value[0] for name, value in named.items()})

    def _run_jobs(self, jobs: Iterable[Callable[[], Any]]) -> list[Any]:
        return run_jobs(jobs, self.threads)


class DeviceStepper(CoreStepper):
    """Steps on the GPU of a worker in this process, where the model and the optimiser's state stay between rounds.

    Rules still see tensors on the CPU: a step uploads the pseudo-gradient, and downloads the new model.

    Args:
        threads: for steps on the CPU, once the GPU's memory has run out.
        worker: the clients' worker.
        keeps_model: False if the user's code may write to the global model, unseen by its copy on the GPU.
    """

    def __init__(self, threads: int, worker: ClientWorker, keeps_model: bool) -> None:
        super().__init__(threads)
        self._worker = worker
        self._keeps_model = keeps_model

    def step(
        self, optimizer: Optimizer, x_P: Tensor, grad_P: Tensor, state: Mapping[str, Tensor], lr: float
    ) -> Stepped:
        """See ``Stepper``."""
        worker = self._worker
        if worker.server.has_left or not _is_large_builtin_cpu_step(optimizer, x_P, grad_P):
            return super().step(optimizer, x_P, grad_P, state, lr)
        for _ in range(2):  # the second time without the clients' buffers
            try:
                with gpu_arithmetic(worker.device, worker.arithmetic):
                    return self._step_on_device(optimizer, x_P, grad_P, state, lr)
            except RuntimeError as error:
                if not is_out_of_memory(error):
                    raise
            worker.release()
        worker.server.leave()
        return super().step(optimizer, x_P, grad_P, state, lr)

    def _step_on_device(
        self, optimizer: Optimizer, x_P: Tensor, grad_P: Tensor, state: Mapping[str, Tensor], lr: float
    ) -> Stepped:
        kept = self._worker.server

        def copy_row(row: Tensor) -> Tensor:
            return row.to(self._worker.device, copy=True).unsqueeze(0)

        x_1P = copy_row(kept.device_copy_if_current(x_P))
        before = _state_with_defaults(
            optimizer, x_1P[0], state.tensors if isinstance(state, StateOnDevice) else state
        )
        rows = {name: copy_row(before[name]) for name in _state_names(optimizer, x_P)}
        optimizer.update(x_1P, copy_row(grad_P), rows, lr)
        new_P = move_to_cpu(x_1P[0])
        kept.state = StateOnDevice(before | {name: value[0] for name, value in rows.items()})
        if self._keeps_model:
            kept.cache_device_model(new_P, x_1P[0])
        return Stepped(new_P, kept.state)


def _is_large_builtin_cpu_step(optimizer: Optimizer, x_P: Tensor, grad_P: Tensor) -> bool:
    """Return whether one of raysim's optimisers steps a large vector on the CPU along another like it."""
    parts = [optimizer, *(value for value in vars(optimizer).values() if isinstance(value, Optimizer))]
    if not all(type(part).__module__.startswith("raysim.optimizers.") for part in parts):
        return False
    plain = all(row.is_cpu and row.dtype == torch.float32 and not row.requires_grad for row in (x_P, grad_P))
    return plain and x_P.dim() == 1 and x_P.shape == grad_P.shape and len(x_P) >= LARGE_MODEL


def _state_names(optimizer: Optimizer, x_P: Tensor) -> list[str]:
    return list(optimizer.init(x_P[:1].unsqueeze(0)))


def _state_with_defaults(optimizer: Optimizer, x_P: Tensor, state: Mapping[str, Tensor]) -> Rows:
    """Return the optimiser's state, with initial values for the entries that it lacks."""
    if state.keys() >= set(_state_names(optimizer, x_P)):
        return dict(state)
    return {name: value[0] for name, value in optimizer.init(x_P.unsqueeze(0)).items()} | dict(state)
