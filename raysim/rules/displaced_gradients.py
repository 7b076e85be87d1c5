"""Gradient alignment without local training from displaced points: single gradients are displaced instead."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

from torch import Tensor

from raysim.parts import (
    Clients,
    Cohort,
    ConfigError,
    Experiment,
    Local,
    NonNegative,
    Optimizer,
    Rows,
    Server,
    StepLoss,
    auto,
)
from raysim.rules.alignment import Aligning, displaced_points, full_gradient
from raysim.rules.averaging import Weighting
from raysim.rules.engine_internals import call_optimizer_step, init_optimizer_state, is_plain


@dataclass(frozen=True)
class GradAlign(Aligning):
    """Gradient alignment: a gradient step with each client's gradient taken at a displaced point.

    v_i = β (∇f_i(x) - ∇f(x));  x ← x - α Σ_i w_i ∇f_i(x + v_i), or a server step along α Σ_i w_i ∇f_i(x + v_i).

    All gradients are over the clients' full data. α is the learning rate of ``Local.optimizer``; the rest of ``Local``
    is not used. To first order in β this is gradient descent on f + (β/2) V, where V(x) = Σ_i w_i ||∇f_i(x) - ∇f(x)||²
    is the variance of the gradients, so β > 0 aligns them. β = α/2 has the same effect as a sequential pass of SGD over
    the clients.

    Paper: Dandi, Barba, Jaggi, Implicit Gradient Alignment in Distributed and Federated Learning, 2022,
    https://arxiv.org/abs/2106.13897; the update as in their code, github.com/epfml/GradientAlignment.

    Args:
        beta: β, size of the displacement, at least 0 (0: gradient descent).
        server: server optimiser on the pseudo-gradient; None takes the plain step.
        weighting: w_i proportional to the number of "examples", or "uniform".
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"beta": "log"}
    averages: ClassVar[bool] = False
    stacks: ClassVar[bool] = True
    kept_rows: ClassVar[int] = 0
    needs_one_step_size: ClassVar[bool] = True
    example_fields = ({"beta": 0.1},)
    local_needs: ClassVar[Mapping[str, Any]] = {"steps": 1}

    beta: NonNegative
    server: Optimizer | None = None
    weighting: Weighting = auto("examples")

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Refuse optimisers with more than a learning rate, since the rule would ignore the rest."""
        if not is_plain(local.optimizer):
            raise ConfigError(
                "GradAlign takes one plain gradient step of size Local.optimizer.lr and would ignore the rest "
                f"of {local.optimizer}. Use Local.optimizer: SGD with only lr and put options such as momentum "
                "in GradAlign.server, or use FedGA, whose clients train with any optimiser."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """Two exchanges: clients send gradients, receive their mean, and send gradients at the displaced points."""
        mean_P = self.cohort_mean(clients, full_gradient, server.x_P)
        aligned_P = self.cohort_mean(clients, aligned_gradient, server.x_P, mean_P, self.beta)
        return server.step(self.server, clients.lr * aligned_P)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """Each client's own step, x - α ∇f_i(x + v_i)."""
        grad_CP = aligned_gradient(cohort, server.x_P, server.state["mean_gradient"], self.beta)
        return server.x_P - cohort.lr * grad_CP


@dataclass(frozen=True)
class SequentialGradAlign(Aligning):
    """Sequential gradient alignment: every local step uses the gradient at a displaced point.

    For every local step of client i, on its batch b, with ∇f(x) the cohort's mean full gradient at the round's start:
    g = ∇f_b(y_i);  d = ∇f_b(y_i + β (g - ∇f(x)));  y_i ← local optimiser's step along d from y_i.
    Then Δ = Σ_i w_i (y_i - x);  x ← x + Δ, or a server step along it.

    The paper trains a single model on one mini-batch after the other, which is an experiment with one client; with
    ``steps=1`` ∇f is updated before every step. With several clients, each aligns its own batches with the gradient of
    all. A step takes two gradients. Optimisers that use the loss (``PolyakStep``) use that at y_i.

    Paper: Dandi, Barba, Jaggi, Implicit Gradient Alignment in Distributed and Federated Learning, 2022,
    https://arxiv.org/abs/2106.13897; this variant is the function SGA of their code,
    github.com/epfml/GradientAlignment. The extension to several clients is raysim's.

    Args:
        beta: β, size of the displacement, at least 0 (0: Averaging).
        server: server optimiser on the pseudo-gradient -Δ; None adds Δ.
        weighting: w_i of both means: proportional to the number of "examples", or "uniform".
    """

    tuned_fields: ClassVar[dict[str, Any]] = {"beta": "log"}
    example_fields = ({"beta": 0.1},)

    beta: NonNegative
    server: Optimizer | None = None
    weighting: Weighting = auto("examples")

    def fit(self, clients: int, cohort: int, local: Local) -> None:
        """Refuse line searches, which need the gradient of the loss that they evaluate."""
        if local.optimizer.searches:
            raise ConfigError(
                f"SequentialGradAlign steps along displaced gradients, for which {local.optimizer} finds no "
                "step: its line search needs the true gradient of the loss. Use SGD or Adam as Local.optimizer."
            )

    def conflicts_in(self, experiment: Experiment) -> Iterator[str]:
        """Refuse clipped gradients."""
        if experiment.local.clip_norm is not None:
            yield (
                "SequentialGradAlign compares each step's gradient with the mean of full gradients, which "
                "Local.clip_norm does not limit. Leave clip_norm out, or use FedGA."
            )

    def round(self, clients: Clients, server: Server) -> Server:
        """Two exchanges: clients send gradients, receive their mean, and send their update."""
        mean_P = self.cohort_mean(clients, full_gradient, server.x_P)
        delta_P = self.cohort_mean(clients, aligned_update, server.x_P, mean_P, self.beta)
        return server.step(self.server, -delta_P)

    def models(self, cohort: Cohort, server: Server) -> Tensor:
        """The clients' trained models."""
        aligned = Aligned(cohort.local.optimizer, server.state["mean_gradient"], self.beta)
        return cohort.train(server.x_P, optimizer=aligned)


def aligned_gradient(cohort: Cohort, x_P: Tensor, mean_P: Tensor, beta: float) -> Tensor:
    """∇f_i at the displaced points, [C, P]."""
    return cohort.gradient(displaced_points(cohort, x_P, mean_P, beta))


def aligned_update(cohort: Cohort, x_P: Tensor, mean_P: Tensor, beta: float) -> Tensor:
    """Return the local update with displaced gradients, [C, P]."""
    return cohort.update(x_P, optimizer=Aligned(cohort.local.optimizer, mean_P, beta))


# ---- the optimiser with displaced gradients ------------------------------------------------------------------


@dataclass(frozen=True)
class Displaced:
    """The loss at x with the gradient at x + β (∇f_b(x) - ∇f), on the same batch.

    Args:
        objective: the loss on the step's batch.
        mean_P: the cohort's mean gradient ∇f, [P].
        beta: β, size of the displacement.
    """

    objective: StepLoss
    mean_P: Tensor
    beta: float

    def value_and_grad(self, x_CP: Tensor) -> tuple[Tensor, Tensor]:
        """Loss [C] at ``x_CP`` and gradient [C, P] at the displaced points."""
        loss_C, grad_CP = self.objective.value_and_grad(x_CP)
        there_CP = (grad_CP - self.mean_P).mul_(self.beta).add_(x_CP)
        return loss_C, self.objective.value_and_grad(there_CP)[1]

    def value(self, x_CP: Tensor) -> Tensor:
        """Loss [C] at ``x_CP``."""
        return self.objective.value(x_CP)

    def picked(self, index_A: Tensor) -> Displaced:
        """The same for some clients."""
        return Displaced(self.objective.picked(index_A), self.mean_P, self.beta)

    def key(self, purpose: str) -> Tensor:
        """The random keys of the step."""
        return self.objective.key(purpose)


@dataclass(frozen=True)
class Aligned(Optimizer):
    """An optimiser that uses gradients at displaced points.

    Args:
        optimizer: the inner optimiser, which takes the steps.
        mean_P: the cohort's mean gradient ∇f, [P].
        beta: β, size of the displacement.
    """

    optimizer: Optimizer
    mean_P: Tensor
    beta: float

    @property
    def gradients(self) -> int:  # type: ignore[override]  # for most optimisers a constant of the class
        """Gradients per step: twice the inner optimiser's."""
        return 2 * self.optimizer.gradients

    def init(self, x_CP: Tensor) -> Rows:
        """The inner optimiser's state."""
        return init_optimizer_state(self.optimizer, x_CP)

    def step(self, objective: StepLoss, x_CP: Tensor, state: Rows, lr: float | Tensor) -> Tensor:
        """The inner optimiser's step, with the displaced gradient."""
        return call_optimizer_step(
            self.optimizer, Displaced(objective, self.mean_P, self.beta), x_CP, state, lr
        )
