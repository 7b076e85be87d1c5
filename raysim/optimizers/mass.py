"""MaSS: Nesterov's momentum with a compensation term, for fast convergence with mini-batches."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar

import torch
from pydantic import Field
from torch import Tensor

from raysim._clients.optimizer_formulas import Velocity
from raysim._clients.training.row_arithmetic import add, is_zero
from raysim._core.interfaces import Coefficient, Optimizer, Rows
from raysim._core.plugin import BelowOne, ConfigError, NonNegative, Rate

TINY = torch.finfo(torch.float32).tiny


@dataclass(frozen=True)
class MaSS(Optimizer):
    """MaSS, momentum-added stochastic solver: accelerated SGD for models that can fit all their data.

    v <- γ v + g, x <- x - lr (g + (γ - secondary) v), where g is the gradient plus ``weight_decay`` times x. With
    secondary=0 this is ``SGD(lr, momentum=γ, nesterov=True)``, which can diverge with mini-batches or be no faster than
    SGD. MaSS is provably faster on least squares with an exact fit.

    In the paper's notation w' = u - η1 g(u), u' = (1 + γ) w' - γ w + η2 g(u), with w = u at the start: x is u, η1 = lr,
    η2 = secondary lr, and u - w = (η2 - γ η1) v.

    Give γ and η2 / η1 as ``momentum`` and ``secondary``, or as ``alpha`` and ``kappa``, which are easier to tune:
    γ = (1 - alpha) / (1 + alpha), secondary = (1 - 1/kappa) / (1 + alpha). The authors train a ResNet-32 with
    alpha=0.05, kappa=2. ``Constants`` computes the optimal values for least squares and each batch size.

    When the learning rate decreases, the momentum restarts from zero, as in the authors' experiments; when it
    increases, u - w is kept. So where momentum outlives the round (in a server optimiser, or with
    ``Local(keep_state=True)``), a schedule that decreases in every round would restart it each time: use ``Step``.

    Paper: Liu, Belkin, Accelerating SGD with momentum for over-parameterized learning, 2018 (ICLR 2020),
    https://arxiv.org/abs/1810.13395

    Args:
        lr: learning rate η1, above 0, or a schedule.
        momentum: γ, in [0, 1).
        secondary: η2 / η1, in [0, 1).
        alpha: momentum parameter in (0, 1]; smaller values give more momentum. The optimum is 1 / √(condition number
            times kappa).
        kappa: statistical condition number κ̃ for the batch size, 1 (full batches) or more.
        weight_decay: multiple of x added to the gradient, at least 0.
    """

    tuned_fields: ClassVar[dict[str, Any]] = {
        "momentum": "complement",
        "secondary": "linear",
        "alpha": "log",
        "kappa": "log",
    }
    neutral_values: ClassVar[dict[str, Any]] = {"alpha": 1.0, "kappa": 1.0}
    example_fields = (
        {"lr": {"name": "Step", "lr": 0.05, "every": 2, "factor": 0.5}, "momentum": 0.9, "secondary": 0.5},
    )

    lr: Rate
    momentum: BelowOne | None = None
    secondary: BelowOne | None = None
    alpha: Annotated[float, Field(gt=0, le=1)] | None = None
    kappa: Annotated[float, Field(ge=1, allow_inf_nan=False)] | None = None
    weight_decay: NonNegative = 0.0

    def check(self) -> None:
        """Require exactly one pair of coefficients."""
        pairs = {name: getattr(self, name) for name in ("momentum", "secondary", "alpha", "kappa")}
        given = {name: value for name, value in pairs.items() if value is not None}
        if set(given) in ({"momentum", "secondary"}, {"alpha", "kappa"}):
            return
        got = ", ".join(f"{name}={value}" for name, value in given.items()) or "none of them"
        raise ConfigError(
            f"MaSS needs either momentum and secondary or alpha and kappa, got {got}. Write alpha=0.05, kappa=2, or "
            "momentum=0.9, secondary=0.5."
        )

    def coefficients(self) -> tuple[Coefficient, Coefficient]:
        """γ and η2 / η1, from the given pair."""
        if self.alpha is not None and self.kappa is not None:
            return (1 - self.alpha) / (1 + self.alpha), (1 - 1 / self.kappa) / (1 + self.alpha)
        assert self.momentum is not None
        assert self.secondary is not None
        return self.momentum, self.secondary

    def init(self, x_CP: Tensor) -> Rows:
        """A velocity of zero and, for each row, the last learning rate, which is infinite at first."""
        return {"velocity": torch.zeros_like(x_CP), "lr": x_CP.new_full((len(x_CP), 1), math.inf)}

    def update(self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: float | Tensor) -> None:
        """Take one step; overwrites the gradient."""
        if not is_zero(self.weight_decay):
            add(grad_CP, x_CP, self.weight_decay)
        gamma, secondary = self.coefficients()
        velocity_CP = state["velocity"]
        _decay_and_add(velocity_CP, grad_CP, gamma * _velocity_factor(state["lr"], lr))
        if not is_zero(gamma - secondary):
            add(grad_CP, velocity_CP, gamma - secondary)
        add(x_CP, grad_CP, -lr)

    def formula(self, state: Rows, lr: Coefficient) -> Velocity:
        """Return the formula: gradient plus (γ - secondary) times the velocity, rescaled for a new learning rate."""
        gamma, secondary = self.coefficients()
        state["velocity"].mul_(_velocity_factor(state["lr"], lr))
        return Velocity(gamma, 1.0, gamma - secondary, self.weight_decay)


def _velocity_factor(last_C1: Tensor, lr: float | Tensor) -> Tensor:
    """Return the factor for each row's velocity after a change of learning rate; store the new size in ``last_C1``.

    0 after a decrease; otherwise old over new learning rate, because u - w, which is kept, is the velocity times the
    learning rate.
    """
    new_C1 = torch.zeros_like(last_C1).add_(lr)
    kept_C1 = torch.where(new_C1 < last_C1, 0, last_C1 / new_C1.clamp(min=TINY))
    last_C1.copy_(new_C1)
    return kept_C1


def _decay_and_add(x_CP: Tensor, y_CP: Tensor, a_C1: Tensor) -> None:
    """Accumulate: x <- a x + y with a column, in one pass if torch.compile allows it (see ``row_arithmetic.py``)."""
    if x_CP.is_contiguous():
        torch.addcmul(y_CP, x_CP, a_C1, out=x_CP)
    else:
        x_CP.mul_(a_C1).add_(y_CP)
