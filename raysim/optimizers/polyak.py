"""Stochastic Polyak steps: gradient steps whose size is computed from the loss."""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar

import torch
from pydantic import Field
from torch import Tensor

from raysim._clients.training.row_arithmetic import add
from raysim._core.common.safe_norms import rescale_for_safe_norm
from raysim._core.interfaces import Optimizer, Rows
from raysim._core.optimizer_interface import StepLoss
from raysim._core.plugin import Positive, Rate, Schedule, shown
from raysim._core.warning_categories import TrainingWarning
from raysim._exchange.experiment_protocol import Experiment
from raysim.optimizers.armijo import SMALL, missing_loss_error, tiny_gradient_warning


@dataclass(frozen=True)
class PolyakStep(Optimizer):
    """Stochastic Polyak steps (SPS_max): step size = loss above its minimum over the squared gradient, up to a cap.

    With f the loss on the step's batch and g = ∇f(x): η = min(cap, (f(x) - minimum) / (c ||g||²)), x <- x - η g.
    The cap is ``lr``. With ``growth`` it is ``lr`` for a client's first step and growth times its last η afterwards,
    which avoids jumps of η.

    f and g include the rule's terms. A proximal term (μ/2) ||x - z||² (FedProx, Leader) is at least zero, so
    ``minimum`` remains valid. A linear term (FedDyn's duals, SCAFFOLD's control variates) has no known minimum, and f
    may fall below any value.

    A client with ||g|| < 1e-8 or f below the minimum does not move. A warning says so if all losses are negative and
    below the minimum, or if all gradients are that small in the first round. Metric "step": η of the round's last step.

    The authors' theory has c = 1/2 for strongly convex functions. Their networks use c = 0.2 and growth = 2**(b/n) for
    batches of b of n examples.

    Paper: Loizou, Vaswani, Laradji, Lacoste-Julien, Stochastic Polyak Step-size for SGD: An Adaptive Learning Rate for
    Fast Convergence, 2021 (first 2020), https://arxiv.org/abs/2002.10542

    Args:
        lr: largest η, above 0, or a schedule. With ``growth`` it limits only a client's first step: of the
            run with ``Local.keep_state``, otherwise of each round.
        c: constant of the divisor, above 0; larger values give shorter steps.
        minimum: smallest possible loss of a batch, zero if the model can fit all data.
        growth: largest η relative to the last one, at least 1, or None for the limit ``lr`` in all steps.
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"c": "log"}
    clippable: ClassVar[bool] = False
    reported: ClassVar[tuple[str, ...]] = ("step",)
    example_fields = ({"lr": 0.5, "growth": 1.5},)

    lr: Rate
    c: Positive = 0.5
    minimum: Annotated[float, Field(allow_inf_nan=False)] = 0.0
    growth: Annotated[float, Field(ge=1, allow_inf_nan=False)] | None = None

    def warnings_in(self, experiment: Experiment) -> Iterator[str]:
        """Warn of a schedule that only the first step reads."""
        local = experiment.local
        continues = local.optimizer is self and local.keep_state and self.growth is not None
        if continues and isinstance(self.lr, Schedule):
            yield (
                f"Local.optimizer.lr is {shown(self.lr)}, which has no effect after a client's first step: with "
                "Local.keep_state each step starts from the last. Use a number."
            )

    def init(self, x_CP: Tensor) -> Rows:
        """Return the initial state, which has no previous step size."""
        return {"step": x_CP.new_zeros(len(x_CP), 1)}

    def update(self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: float | Tensor) -> None:
        """Raise an error, since the step size depends on the loss."""
        raise missing_loss_error(self)

    def step(self, objective: StepLoss, x_CP: Tensor, state: Rows, lr: float | Tensor) -> Tensor:
        """Take one step, with a separate step size for each row."""
        loss_C, grad_CP = objective.value_and_grad(x_CP)
        _, square_C1, unit_C1 = rescale_for_safe_norm(grad_CP, squared=True)
        above_C1 = loss_C.unsqueeze(1) - self.minimum
        last_C1 = state["step"]
        moves_C1 = (square_C1 * unit_C1 * unit_C1 >= SMALL**2) & (above_C1 > 0)
        step_C1 = above_C1 / unit_C1 / (self.c * square_C1) / unit_C1
        if not torch.compiler.is_compiling() and ((above_C1 < 0) & (loss_C < 0).unsqueeze(1)).all():
            self._warn_of_loss_minimum()  # usually because of the rule's terms
        later_C1 = (last_C1 > 0) & (self.growth is not None)
        cap_C1 = torch.where(later_C1, (1.0 if self.growth is None else self.growth) * last_C1, lr)
        step_C1 = torch.minimum(step_C1, cap_C1)
        last_C1.copy_(torch.where(moves_C1, step_C1, last_C1))
        add(x_CP, grad_CP, torch.where(moves_C1, -step_C1, 0))
        return loss_C

    def still(self, grad_CP: Tensor) -> str:
        """A warning about gradients that are too small to step along."""
        return tiny_gradient_warning(self, grad_CP)

    def _warn_of_loss_minimum(self) -> None:
        warnings.warn(
            "PolyakStep: the loss of all clients that were trained together, with what the rule adds to it, is "
            f"below PolyakStep.minimum={shown(self.minimum)}, so none of them moves. Set minimum to the smallest "
            "value that the loss can have.",
            TrainingWarning,
            stacklevel=3,
        )
