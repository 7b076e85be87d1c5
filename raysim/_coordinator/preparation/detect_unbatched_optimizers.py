"""Finds a user's optimiser that was written for one client, and so is right only in blocks of one."""

from __future__ import annotations

import contextlib
import io
import warnings
from dataclasses import dataclass

import torch
from torch import Tensor

from raysim._clients.hardware import global_random_generators
from raysim._clients.optimizer_formulas import needs_loss
from raysim._clients.row_layout import Layout
from raysim._core import streams
from raysim._core.local_training_settings import Local
from raysim._core.optimizer_calls import call_optimizer_step, init_optimizer_state, is_user_optimizer
from raysim._core.optimizer_interface import Optimizer
from raysim._core.user_code.variable_snapshot import Snapshot
from raysim._core.warning_categories import TrainingWarning

MOST_STEPS = 64
MOST_NUMBERS = 1 << 23  # in all steps of a trial
MIXES = (
    "The step of {} for one client depends on the other rows of x_CP, as with .norm() or .sum() without an axis. {} "
    "Reduce along the last axis, as in .norm(dim=-1, keepdim=True)."
)


def safe_block_size_for_optimizer(
    local: Local, layout: Layout, block: int, backend: str, is_resumed: bool
) -> int:
    """Return 1 with a warning if the local optimiser mixes its clients, and else ``block``."""
    optimizers = [local.optimizer, *filter(None, (entry.optimizer for entry in local.layers))]
    own = [optimizer for optimizer in optimizers if is_user_optimizer(optimizer)]
    is_alone = block == 1 or (backend == "loop" and not local.objective and not needs_loss(local.optimizer))
    if is_alone or local.is_own or not own or not _has_cross_client_updates(local, layout):
        return block
    effect = "So clients train one by one, which is slower."
    if is_resumed:
        effect = f"This run began with blocks of {block} clients, so its results are wrong."
    warnings.warn(
        MIXES.format(" or ".join(type(each).__name__ for each in own), effect), TrainingWarning, stacklevel=2
    )
    return block if is_resumed else 1


def _has_cross_client_updates(local: Local, layout: Layout) -> bool:
    """Return whether a client's steps change with the weights of another one."""
    variables = Snapshot(local)
    if variables.lasting:
        return False
    optimizer = layout.local(local).optimizer
    x_2T = streams.uniform(
        streams.key("two clients"), 2, sum(map(torch.Size.numel, layout.parameters.values()))
    )

    def first_row(factor: float, steps: int) -> Tensor:
        x_CT = (x_2T - 0.5) * torch.tensor([[1.0], [factor]])
        try:
            with (
                global_random_generators.seed_generators_inside("two clients"),
                contextlib.redirect_stdout(io.StringIO()),
            ):
                return _run_test_optimizer_steps(optimizer, x_CT, steps)[0].nan_to_num()
        finally:
            variables.restore()

    def differs(factor: float, steps: int) -> bool:
        try:
            expected_T = first_row(1.0, steps)
            is_close = torch.allclose(expected_T, first_row(factor, steps), 1e-5, 1e-6)
            return not is_close and torch.equal(expected_T, first_row(1.0, steps))
        except Exception:  # it may need what a rule gives it; otherwise the run reports the error
            return False

    wanted = MOST_STEPS if local.keep_state else local.steps or MOST_STEPS
    steps = min(wanted, MOST_STEPS, MOST_NUMBERS // x_2T.numel())
    # A far larger neighbour shows the weakest dependence, but overflows after a few steps.
    return differs(-100.0, 3) or (steps > 3 and differs(-3.0, steps))


@torch.no_grad()
def _run_test_optimizer_steps(optimizer: Optimizer, x_CT: Tensor, steps: int) -> Tensor:
    state = init_optimizer_state(optimizer, x_CT)
    for _ in range(steps):
        call_optimizer_step(optimizer, QuarticTestLoss(torch.arange(len(x_CT))), x_CT, state, 0.1)
    return x_CT


@dataclass(frozen=True)
class QuarticTestLoss:
    """The ``StepLoss`` Σ x⁴ / 4, whose curvature differs from place to place."""

    ids_C: Tensor

    def value_and_grad(self, x_CP: Tensor) -> tuple[Tensor, Tensor]:
        """See ``StepLoss``."""
        return self.value(x_CP), x_CP**3

    def value(self, x_CP: Tensor) -> Tensor:
        """See ``StepLoss``."""
        return torch.stack([x_P.square().square().sum() / 4 for x_P in x_CP])

    def picked(self, index_A: Tensor) -> QuarticTestLoss:
        """See ``StepLoss``."""
        return QuarticTestLoss(self.ids_C[index_A])

    def key(self, purpose: str) -> Tensor:
        """See ``StepLoss``."""
        return streams.key(self.ids_C, purpose)
