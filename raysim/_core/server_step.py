"""The arithmetic of ``Server.step``. ``_clients/hardware/fast_server_step.py`` has faster ways for large models."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple

from torch import Tensor

from raysim._core.machine import mmap_tensor_pool
from raysim._core.optimizer_calls import (
    call_server_update,
    init_persistent_state,
    is_user_optimizer,
)
from raysim._core.optimizer_interface import Optimizer

RunJobs = Callable[[Iterable[Callable[[], object]]], object]
"""A function that runs jobs in any order or concurrently, and returns when all are done."""


class Stepped(NamedTuple):
    """The model and the optimiser's state after a step."""

    x_P: Tensor
    state: Mapping[str, Tensor]


class Stepper:
    """Takes the steps of a server optimiser in the calling thread, on the device of the model."""

    with_layers: Callable[[Optimizer, Tensor], Optimizer] | None = None
    """Returns an optimiser that knows the layer shapes of the flat model that it will update; None outside a run."""

    def step(
        self, optimizer: Optimizer, x_P: Tensor, grad_P: Tensor, state: Mapping[str, Tensor], lr: float
    ) -> Stepped:
        """Take one optimiser step on copies of the model [P] and the state, so that a round can be undone."""
        x_1P = mmap_tensor_pool.copy(x_P).unsqueeze(0)
        rows = init_persistent_state(optimizer, x_1P)
        for name in state.keys() if is_user_optimizer(optimizer) else rows.keys() & state.keys():
            rows[name] = mmap_tensor_pool.copy(state[name]).unsqueeze(0)
        rows = call_server_update(optimizer, x_1P, mmap_tensor_pool.copy(grad_P).unsqueeze(0), rows, lr)
        return Stepped(x_1P[0], {**state, **{name: value[0] for name, value in rows.items()}})

    @contextmanager
    def as_current_stepper(self) -> Iterator[None]:
        """Make ``Server.step`` use this stepper within the context, in the calling thread."""
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)


_current: ContextVar[Stepper] = ContextVar("stepper")


def current_stepper() -> Stepper:
    """Return the stepper that is in use; outside a run, a new default ``Stepper``."""
    return _current.get(None) or Stepper()
