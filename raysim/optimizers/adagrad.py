"""Adagrad."""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor

from raysim._clients.optimizer_formulas import Scaled
from raysim._clients.training.row_arithmetic import subtract_quotient
from raysim._core.interfaces import Coefficient, Optimizer, Rows
from raysim._core.machine.portable_kernels import square_root
from raysim._core.plugin import NonNegative, Positive, Rate


@dataclass(frozen=True)
class Adagrad(Optimizer):
    """Adagrad: scales each coordinate's step by the root of the sum of its squared gradients.

    v <- v + g², x <- x - lr g / (sqrt(v) + eps). The defaults are those of torch.optim.Adagrad.

    As server optimiser, FedAdagrad of Reddi et al. (2020, https://arxiv.org/abs/2003.00295) with their tau
    (and without momentum) is ``Adagrad(lr, eps=tau, initial=tau**2)``.

    Paper: Duchi, Hazan, Singer, Adaptive Subgradient Methods for Online Learning and Stochastic Optimization,
    2011, https://jmlr.org/papers/v12/duchi11a.html

    Args:
        lr: learning rate, above 0, or a schedule.
        eps: added to the root, above 0.
        initial: initial value of v, at least 0.
    """

    example_fields = ({"lr": 0.02},)

    lr: Rate
    eps: Positive = 1e-10
    initial: NonNegative = 0.0

    def init(self, x_CP: Tensor) -> Rows:
        """The sum of squares, which starts at ``initial``."""
        return {"square": torch.zeros_like(x_CP).add_(self.initial)}

    def update(self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: float | Tensor) -> None:
        """One step, with one temporary."""
        square_CP = state["square"].addcmul_(grad_CP, grad_CP)
        subtract_quotient(x_CP, grad_CP, square_root(square_CP).add_(self.eps), lr)

    def formula(self, state: Rows, lr: Coefficient) -> Scaled:
        """Return the formula: scaled by the sum of squares, without a running mean."""
        return Scaled("sum", 0.0, 0.0, self.eps)
