"""Least squares with known curvature and optimum for every client."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, ClassVar

import torch
from pydantic import Field
from torch import Tensor

from raysim._clients.hardware.torch_defaults import use_torch_defaults
from raysim._core import streams
from raysim._core.interfaces import Data, Dataset
from raysim._core.losses import SquaredError
from raysim._core.machine.portable_kernels import square_root
from raysim._core.plugin import ConfigError, Count, NonNegative


@dataclass(frozen=True)
class Quadratic(Data):
    """Least squares where f_i(w) = ½ (w - w_i)ᵀ H_i (w - w_i) exactly, with known H_i and w_i.

    Client i holds X_i = √M Q_i H_i^½, with orthonormal columns Q_i of its own, and y_i = X_i w_i, so that
    X_iᵀ X_i / M = H_i. All H_i have the same random eigenvectors; their eigenvalues are spaced geometrically
    from 1 / condition to 1, each times exp(curvature_spread z) with z ~ N(0, 1) for every client and
    direction. The optima are w_i = w + heterogeneity u_i, with ||w|| = 1 and random u_i that have mean 0 and
    mean squared norm 1 (a single client has u = 0). The model to use is ``nn.Linear(dimension, 1,
    bias=False)``. Training and test set are the same arrays, as the objective itself is of interest.
    ``groups`` is the client, ``optimum`` the minimiser of the mean over all examples, in the order of that
    layer's weight, solved in float64 from the float32 data.

    Args:
        clients: number of clients; partition them with ``ByGroup()``.
        dimension: number of parameters.
        examples: examples M per client, at least ``dimension``.
        condition: largest over smallest eigenvalue of H_i before the spread, 1 or more.
        heterogeneity: root mean square distance of the clients' optima from their mean.
        curvature_spread: standard deviation, between clients, of the eigenvalues' logarithm; with 0 all H_i are equal
            and the common minimum is at w.
        seed: random seed for the problem.

    Paper: none. Linear least squares.
    """

    defines_loss: ClassVar[bool] = True
    tests_training_data: ClassVar[bool] = True

    clients: Count = 10
    dimension: Count = 10
    examples: Count = 32
    condition: Annotated[float, Field(ge=1, allow_inf_nan=False)] = 10.0
    heterogeneity: NonNegative = 1.0
    curvature_spread: NonNegative = 0.0
    seed: int = 0

    def check(self) -> None:
        """Require as many examples as parameters, so that H_i has full rank."""
        if self.examples < self.dimension:
            raise ConfigError(
                f"Quadratic.examples must be at least the dimension, {self.dimension}, for every client's "
                f"curvature to have full rank, got {self.examples}."
            )

    def numbers(self) -> float:
        """Return the minimum number of values that ``load()`` computes."""
        return self.clients * self.examples * self.dimension + self.dimension**2

    @use_torch_defaults()
    def load(self) -> Dataset:
        """Make the examples, client by client, and solve for the exact minimiser."""
        design = self._draw_normal("design", torch.arange(self.clients), self.examples, self.dimension)
        root = (
            torch.linalg.qr(design).Q * square_root(self.examples * self._hessian_eigenvalues())[:, None, :]
        )
        x = (root @ self._hessian_eigenvectors().T).float()
        y = (x.double() @ self._client_optima()[:, :, None]).float()
        x = x.flatten(0, 1)
        y = y.flatten(0, 1)
        x64 = x.double()
        y64 = y.double()
        optimum = torch.linalg.solve(x64.T @ x64, x64.T @ y64).flatten()
        owner = torch.arange(self.clients).repeat_interleave(self.examples)
        return Dataset(
            x_train=x.numpy(),
            y_train=y.numpy(),
            x_test=x.numpy(),
            y_test=y.numpy(),
            loss=SquaredError(),
            outputs=1,
            groups=owner.numpy(),
            optimum=optimum.numpy(),
        )

    def _draw_normal(self, purpose: str, ids: Tensor, *shape: int) -> Tensor:
        """Standard normal float64; a client's numbers do not depend on how many clients there are."""
        return streams.normal(streams.key(self.seed, "quadratic", purpose, ids), *shape).double()

    def _hessian_eigenvectors(self) -> Tensor:
        """Eigenvectors of every H_i, as columns [dimension, dimension]."""
        return torch.linalg.qr(
            self._draw_normal("directions", torch.tensor(0), self.dimension, self.dimension)
        ).Q

    def _hessian_eigenvalues(self) -> Tensor:
        """Eigenvalues of every H_i, [clients, dimension]."""
        place = (
            torch.linspace(-1, 0, self.dimension, dtype=torch.float64)
            if self.dimension > 1
            else torch.zeros(1)
        )
        log_spread = self.curvature_spread * self._draw_normal(
            "curvature", torch.arange(self.clients), self.dimension
        )
        return self.condition**place * log_spread.exp()

    def _client_optima(self) -> Tensor:
        """w_i of every client, [clients, dimension]."""
        centre = self._draw_normal("centre", torch.tensor(0), self.dimension)
        offset = self._draw_normal("offset", torch.arange(self.clients), self.dimension)
        offset = offset - offset.mean(0)
        length = square_root(offset.square().sum(-1).mean())
        return centre / centre.norm() + self.heterogeneity * offset / length.clamp(min=1e-12)
