"""Schedule-free AdamW: a running mean of the iterates takes the place of a decaying learning rate."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

import torch
from torch import Tensor

from raysim._clients.training.row_arithmetic import (
    add,
    is_zero,
    one_minus_power,
    root_into,
    subtract_quotient,
)
from raysim._core.machine import mmap_tensor_pool
from raysim._core.optimizer_interface import Coefficient, Optimizer, Rows, StepLoss
from raysim._core.plugin import BelowOne, ConfigError, NonNegative, Positive, Rate

TINY = torch.finfo(torch.float32).tiny


@dataclass(frozen=True)
class ScheduleFreeAdamW(Optimizer):
    """Schedule-free AdamW: Adam's steps without momentum move z, and the model x is a running mean of z.

    y = beta1 x + (1 - beta1) z;  g = ∇f(y);  v ← beta2 v + (1 - beta2) g²;
    z ← z - lr (g / (√(v / (1 - beta2^t)) + eps) + weight_decay y);  x ← (1 - c) x + c z.

    z = x at first. A step's weight is the square of the largest learning rate so far, and c is its share in the sum of
    all weights. The learning rate is a number or a warm-up: ``WarmUp(steps=n - 1, ...)`` is the authors'
    ``warmup_steps=n``. This follows their package, schedulefree, with its defaults.

    Clients receive and send x, so the run evaluates and saves what that package has after ``optimizer.eval()``. The
    column ``train_loss`` and the running statistics of batch normalisation are those at y; for the latter, use
    ``Evaluation(statistics="reestimated")``.

    Without ``Local.keep_state``, each round starts afresh from z = x, under any rule.

    With it, the mean continues through all rounds. If a round's steps have the share C of all weights, and the server
    then moves a client's x by δ, the client moves its z by δ / C: the shift of that round's z which explains δ. So
    clients agree on z again without sending it. With one step a round this equals averaging both x and z, and a single
    client follows the package. It holds only if x becomes the plain mean of all clients' x, so server optimisers,
    ``DiLoCo``, sampled cohorts and changed messages are refused. The paper has no rounds; this part is raysim's own.

    Paper: Defazio, Yang, Mehta, Mishchenko, Khaled, Cutkosky, The Road Less Scheduled, 2024,
    https://arxiv.org/abs/2405.15682

    Args:
        lr: learning rate, above 0, or a schedule.
        beta1: the share of x in y, in [0, 1).
        beta2: decay of the running mean of squares, in [0, 1).
        eps: added to the root, above 0.
        weight_decay: z moves by lr times this times -y in every step, at least 0.
    """

    counted: ClassVar[tuple[str, ...]] = ("round_weight",)
    needs_plain_mean: ClassVar[bool] = True
    example_fields = ({"lr": 0.01},)

    lr: Rate
    beta1: BelowOne = 0.9
    beta2: BelowOne = 0.999
    eps: Positive = 1e-8
    weight_decay: NonNegative = 0.0

    @property
    def reads(self) -> bool:
        """False: a step uses the gradient alone."""
        return False

    def init(self, x_CP: Tensor) -> Rows:
        """Zeros for z - x, v and the x of the last step; for each row the counts, and 1 / C - 1."""
        numbers = ("step", "largest_lr", "weight", "round_weight", "lever")
        wide = {name: mmap_tensor_pool.zeros(x_CP) for name in ("ahead", "square", "last")}
        return wide | {name: x_CP.new_zeros(len(x_CP), 1) for name in numbers}

    def update(self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: Coefficient) -> None:
        """Raise an error, since a step needs the gradient at another point."""
        raise ConfigError(
            "ScheduleFreeAdamW needs the gradient at another point than the model, but here it was given that at the "
            "model. Use it as Local.optimizer, and another optimiser such as AdamW elsewhere."
        )

    def step(self, objective: StepLoss, x_CP: Tensor, state: Rows, lr: Coefficient) -> Tensor:
        """Compute the gradient at y, and move z and x."""
        trained = sum(view[0].numel() for view in self.layers_of(x_CP).values())  # no running statistics
        x, ahead, square, last = (
            t[:, :trained] for t in (x_CP, state["ahead"], state["square"], state["last"])
        )
        ahead.addcmul_(last.sub_(x), state["lever"], value=-1)
        last.copy_(x)  # a layer without a gradient is put back to this state
        y_CP = mmap_tensor_pool.copy(x_CP)
        add(y_CP[:, :trained], ahead, 1 - self.beta1)
        loss_C, grad_CP = objective.value_and_grad(y_CP)

        y, grad = y_CP[:, :trained], grad_CP[:, :trained]
        if not is_zero(self.weight_decay):
            add(ahead, y, -lr * self.weight_decay)
        square.lerp_(y.copy_(grad).mul_(grad), 1 - self.beta2)
        root_into(y, square)
        y.mul_(one_minus_power(self.beta2, state["step"].add_(1)).rsqrt()).add_(self.eps)
        subtract_quotient(ahead, grad, y, lr)

        c_C1 = _update_averaging_weight(state, lr)
        x.addcmul_(ahead, c_C1)
        ahead.mul_(1 - c_C1)
        last.copy_(x)
        return loss_C


def _update_averaging_weight(state: Rows, lr: Coefficient) -> Tensor:
    """Add a step's weight to the sums, and return c. They count in units of the largest weight, which cannot vanish."""
    before_C1 = state["largest_lr"].clone()
    largest_C1 = state["largest_lr"].clamp_(min=lr)
    unit_C1 = (before_C1 / largest_C1.clamp(min=TINY)).square_()
    weight_C1, recent_C1 = (state[name].mul_(unit_C1).add_(1) for name in ("weight", "round_weight"))
    state["lever"].copy_(weight_C1 / recent_C1 - 1)
    return weight_C1.reciprocal()
