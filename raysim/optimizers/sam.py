"""Sharpness-aware minimisation: SAM and ASAM."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, ClassVar

from torch import Tensor

from raysim._core.common.safe_norms import rescale_for_safe_norm
from raysim._core.interfaces import Coefficient, Rows
from raysim._core.machine.portable_kernels import square_root
from raysim._core.optimizer_interface import StepLoss
from raysim._core.plugin import ConfigError, Positive
from raysim.optimizers.sgd import SGD


@dataclass(frozen=True)
class SAM(SGD):
    """SAM, sharpness-aware minimisation: SGD along the gradient at a point a little uphill, for flat minima.

    g = ∇f(x);  ε = rho g / ||g||;  x moves by a step of ``SGD`` along ∇f(x + ε), on the same batch.

    f is the loss on the step's batch with the rule's terms. ε is zero where g is. Each step takes two gradients, which
    simulated time includes. As ``Local.optimizer`` with the rule ``Averaging`` this is FedSAM (Qu et al. 2022,
    https://arxiv.org/abs/2206.02618).

    Paper: Foret, Kleiner, Mobahi, Neyshabur, Sharpness-Aware Minimization for Efficiently Improving Generalization,
    2020 (ICLR 2021), https://arxiv.org/abs/2010.01412

    Args:
        lr: learning rate, above 0, or a schedule.
        momentum: decay of the velocity, in [0, 1).
        nesterov: use Nesterov's momentum; needs momentum above 0.
        weight_decay: multiple of x added to the gradient at x + ε, at least 0.
        rho: L2 norm of ε, above 0.
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"momentum": "complement", "rho": "log"}
    gradients: ClassVar[int] = 2
    example_fields = ({"lr": 0.05}, {"lr": 0.05, "momentum": 0.9, "rho": 0.1})

    rho: Positive = 0.05

    @property
    def reads(self) -> bool:
        """False: a step uses gradients alone."""
        return False

    def update(self, x_CP: Tensor, grad_CP: Tensor, state: Rows, lr: Coefficient) -> None:
        """Raise an error, since a step needs the gradient at another point."""
        raise ConfigError(
            f"{type(self).__name__} needs gradients at two points for each step, but here it was only given one. "
            "Use it as Local.optimizer, and another optimiser such as SGD or Adam elsewhere."
        )

    def step(self, objective: StepLoss, x_CP: Tensor, state: Rows, lr: Coefficient) -> Tensor:
        """Compute the gradient at x + ε, and take a step of SGD along it."""
        loss_C, grad_CP = objective.value_and_grad(x_CP)
        _, grad_CP = objective.value_and_grad(x_CP + self.uphill(x_CP, grad_CP))
        super().update(x_CP, grad_CP, state, lr)
        return loss_C

    def uphill(self, x_CP: Tensor, grad_CP: Tensor) -> Tensor:
        """ε, the move to the point with the highest loss near x, to first order, [C, P]."""
        measured = rescale_for_safe_norm(grad_CP, squared=True)
        return measured.rows * (self.rho / square_root(measured.divisor))


@dataclass(frozen=True)
class ASAM(SAM):
    """ASAM, adaptive SAM: the move uphill is in proportion to the size of each parameter.

    g = ∇f(x);  T = |x| + eta;  ε = rho T² g / ||T g||, coordinate by coordinate;  then as in ``SAM``. So rescaling two
    layers without changing the network does not change what counts as flat.

    T applies to all parameters. In the authors' code (SamsungLabs/ASAM) it is 1 for those not called "weight".

    Paper: Kwon, Kim, Park, Choi, ASAM: Adaptive Sharpness-Aware Minimization for Scale-Invariant Learning of Deep
    Neural Networks, 2021, https://arxiv.org/abs/2102.11600

    Args:
        lr: learning rate, above 0, or a schedule.
        momentum: decay of the velocity, in [0, 1).
        nesterov: use Nesterov's momentum; needs momentum above 0.
        weight_decay: multiple of x added to the gradient at x + ε, at least 0.
        rho: L2 norm of ε / T, above 0.
        eta: added to |x|, above 0, so that parameters of zero move too.
    """

    rho: Positive = 0.5
    eta: Positive = 0.01

    def uphill(self, x_CP: Tensor, grad_CP: Tensor) -> Tensor:
        """Return the adaptive perturbation ε, [C, P]."""
        size_CP = x_CP.abs() + self.eta
        measured = rescale_for_safe_norm(grad_CP * size_CP, squared=True)
        return measured.rows.mul(size_CP) * (self.rho / square_root(measured.divisor))
