"""Stochastic gradient descent: plain, with heavy-ball or Nesterov momentum, with weight decay."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

from torch import Tensor

from raysim._clients.optimizer_formulas import Velocity
from raysim._clients.training.row_arithmetic import add, decay_and_add, is_zero
from raysim._core.interfaces import Accumulation, Coefficient, Optimizer, Rows
from raysim._core.machine import mmap_tensor_pool
from raysim._core.plugin import BelowOne, ConfigError, NonNegative, Rate


@dataclass(frozen=True)
class SGD(Optimizer):
    """Stochastic gradient descent with optional momentum and weight decay, as in torch.optim.SGD.

    v <- mu v + g, then x <- x - lr v, or with Nesterov's momentum x <- x - lr (g + mu v). g is the gradient plus
    ``weight_decay`` times x, and v starts at zero.

    As server optimiser: ``SGD(lr=1)`` is FedAvg, ``SGD(lr, momentum=0.9)`` is FedAvgM and
    ``SGD(lr=0.7, momentum=0.9, nesterov=True)`` the outer step of DiLoCo.

    Paper: Robbins, Monro, A Stochastic Approximation Method, 1951, https://doi.org/10.1214/aoms/1177729586;
    momentum as in Sutskever, Martens, Dahl, Hinton, On the importance of initialization and momentum in deep
    learning, 2013, https://proceedings.mlr.press/v28/sutskever13.html

    Args:
        lr: learning rate, above 0, or a schedule.
        momentum: mu, decay of the velocity v, in [0, 1).
        nesterov: use Nesterov's momentum; needs momentum above 0.
        weight_decay: multiple of x added to the gradient, at least 0.
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"momentum": "complement"}
    neutral_values: ClassVar[dict[str, Any]] = {"lr": 1.0}
    example_fields = ({"lr": 0.05, "momentum": 0.9, "nesterov": True},)

    lr: Rate
    momentum: BelowOne = 0.0
    nesterov: bool = False
    weight_decay: NonNegative = 0.0

    def check(self) -> None:
        """Raise a ConfigError if ``nesterov`` is set while ``momentum`` is zero."""
        if self.nesterov and is_zero(self.momentum):
            raise ConfigError(
                "SGD.nesterov needs momentum, got momentum=0.0. Write momentum=0.9, or nesterov=False."
            )

    def init(self, x_CP: Tensor) -> Rows:
        """Return the initial state: a zero velocity, [C, P], with momentum, and no entries without it."""
        return {} if is_zero(self.momentum) else {"velocity": mmap_tensor_pool.zeros(x_CP)}

    def update(self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: Coefficient) -> None:
        """Take one step in place on the C flattened models, [C, P]. This may overwrite the gradient."""
        if not is_zero(self.weight_decay):
            add(grad_CP, x_CP, self.weight_decay)
        if "velocity" not in state:
            add(x_CP, grad_CP, -lr)
            return
        decay_and_add(state["velocity"], grad_CP, self.momentum)
        if self.nesterov:
            add(grad_CP, state["velocity"], self.momentum)
            add(x_CP, grad_CP, -lr)
        else:
            add(x_CP, state["velocity"], -lr)

    def accumulates(self, x_CP: Tensor, state: Rows, lr: Coefficient) -> Accumulation | None:
        """Return where the backward pass may add the gradient directly, or None if the step needs it separately.

        Without momentum the target is the parameters. With momentum it is the velocity, unless the step also has
        Nesterov's momentum, weight decay, or hyperparameters that differ between rows (tensors [C, 1], see
        ``_clients/training/per_trial_hyperparameters.py``).
        """
        if "velocity" not in state:
            decay = not is_zero(self.weight_decay)
            return Accumulation(x_CP, 1 - lr * self.weight_decay if decay else 1.0, -lr)
        if any(isinstance(a, Tensor) for a in (lr, self.momentum, self.weight_decay)):
            return None
        if self.nesterov or self.weight_decay > 0:
            return None
        return Accumulation(state["velocity"], self.momentum, 1.0)

    def settle(self, x_CP: Tensor, state: Rows, lr: Coefficient) -> None:
        """Finish a step whose gradient is already accumulated: x <- x - lr v with momentum, otherwise nothing."""
        if "velocity" in state:
            add(x_CP, state["velocity"], -lr)

    def formula(self, state: Rows, lr: Coefficient) -> Velocity:
        """Return the coefficients of the step, which follows v or, with Nesterov's momentum, g + mu v."""
        direction_weights = (1.0, self.momentum) if self.nesterov else (0.0, 1.0)
        return Velocity(self.momentum, *direction_weights, self.weight_decay)
