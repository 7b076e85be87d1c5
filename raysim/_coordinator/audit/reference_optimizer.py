"""The reference optimiser of an audit: torch's SGD or AdamW, with hyperparameters that expose a wrong step.

It uses the functions of ``torch.optim``. The classes would import torch's compiler, which takes a second.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterator
from typing import Any

import torch
from torch import Tensor
from torch.optim.adam import adam
from torch.optim.sgd import sgd

from raysim._core.optimizer_interface import Velocity
from raysim.optimizers import SGD, AdamW

MOVE, DECAY = 3e-3, 1e-4
"""Shares of the parameters' length by which the first gradient and the weight decay move them."""
DIVERGED = 1e18
"""Length of a gradient from which its square may overflow float32 in one correct step and not in another."""


class ReferenceOptimizer:
    """Takes steps on a module's parameters.

    Args:
        like: the run's step if it is one of SGD; None for AdamW. The backends have other code for each kind of step.

    Attributes:
        same: raysim's optimiser with the same settings, which the first gradient decides.
    """

    def __init__(self, like: Velocity | None) -> None:
        self._like = like
        self._state: dict[Tensor, Any] = {}
        self.same: Any = None

    @contextlib.contextmanager
    def temporary_state(self) -> Iterator[None]:
        """Keep momenta within this context only."""
        try:
            yield
        finally:
            self._state.clear()

    @torch.no_grad()
    def step(self, tensors: list[Tensor]) -> bool:
        """Update the tensors that have a gradient. Return False if the run has diverged, or the first step has none."""
        parameters = [p for p in tensors if p.grad is not None]
        gradients = [p.grad for p in tensors if p.grad is not None]
        slope = _total_norm(gradients)
        if not slope < DIVERGED:
            return False
        if self.same is None:
            length = _total_norm(parameters)
            if not parameters or not math.isfinite(length):
                return False
            self.same = self._choose_hyperparameters(length, slope, sum(p.numel() for p in parameters))
        (self._apply_adamw_step if self._like is None else self._apply_sgd_step)(parameters, gradients)
        return True

    def _choose_hyperparameters(self, length: float, slope: float, numbers: int) -> SGD | AdamW:
        # The gradient of a loss near zero is mostly rounding, which a larger step would magnify.
        lr = min(MOVE * length / slope, 1.0) if length and slope else 1.0
        if self._like is None:
            # With this eps, a step is a smooth function of the gradient: as steep as that of SGD at most.
            eps = max(slope, MOVE * length, 1e-3) / math.sqrt(numbers)
            return AdamW(lr * eps, beta1=0.5, beta2=0.9, eps=eps, weight_decay=DECAY / (lr * eps))
        momentum, ahead, _, decay = self._like
        return SGD(lr, 0.5 * bool(momentum), bool(momentum and ahead), DECAY / lr * bool(decay))

    def _apply_sgd_step(self, parameters: list[Tensor], gradients: list[Tensor]) -> None:
        fields = {name: getattr(self.same, name) for name in ("lr", "momentum", "nesterov", "weight_decay")}
        velocities = [self._state.get(p) for p in parameters]
        sgd(parameters, gradients, velocities, foreach=False, dampening=0, maximize=False, **fields)
        self._state.update(zip(parameters, velocities, strict=True))

    def _apply_adamw_step(self, parameters: list[Tensor], gradients: list[Tensor]) -> None:
        fields = {name: getattr(self.same, name) for name in ("lr", "beta1", "beta2", "eps", "weight_decay")}
        fields |= {"decoupled_weight_decay": True, "amsgrad": False, "maximize": False, "foreach": False}
        for p, gradient in zip(parameters, gradients, strict=True):
            if p not in self._state:
                self._state[p] = torch.zeros_like(p), torch.zeros_like(p), torch.zeros((), device="cpu")
            mean, square, steps = self._state[p]
            adam([p], [gradient], [mean], [square], [], [steps], **fields)


def _total_norm(tensors: list[Tensor]) -> float:
    return math.hypot(*(float(t.norm()) for t in tensors))
