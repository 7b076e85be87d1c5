"""Constants of data that determine the speed of SGD and MaSS on least squares, and the best MaSS for each batch size.

For the loss ½ (<w, x> - y)² with an exact fit, and H = E[x xᵀ]:

- L is the largest eigenvalue of H, and μ the smallest that is not zero;
- L1 is the smallest c with E[||x||² x xᵀ] ≼ c H;
- κ̃, the statistical condition number, is the smallest c with E[(xᵀ H⁻¹ x) x xᵀ] ≼ c H.

For batches of m independent examples these become L_m = L1/m + (1 - 1/m) L, κ_m = L_m / μ and κ̃_m = κ̃/m + (1 - 1/m).
With several outputs, x is a matrix with one row per output, and ||x||² becomes x xᵀ between the two factors.

Paper: Liu, Belkin, Accelerating SGD with momentum for over-parameterized learning, 2018 (ICLR 2020),
https://arxiv.org/abs/1810.13395
"""

from __future__ import annotations

import copy
import math
from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor, nn
from torch.func import functional_call, jacrev, vmap

from raysim._core.plugin import ConfigError, Plugin, Positive
from raysim.optimizers.mass import MaSS


@dataclass(frozen=True)
class Constants(Plugin):
    """Constants of the data of a least-squares problem, with the convergence rates of SGD and MaSS for each batch size.

    A batch size is a number of independent examples, at least 1; ``math.inf`` stands for all data.

    Paper: Liu, Belkin, Accelerating SGD with momentum for over-parameterized learning, 2018 (ICLR 2020),
    https://arxiv.org/abs/1810.13395

    Args:
        L: largest eigenvalue of H, above 0.
        L1: smallest c with E[||x||² x xᵀ] ≼ c H, at least L.
        mu: smallest eigenvalue of H that is not zero, above 0 and at most L.
        kappa_tilde: statistical condition number κ̃, at least 1.
    """

    L: Positive
    L1: Positive
    mu: Positive
    kappa_tilde: Positive

    def check(self) -> None:
        """Check the inequalities that hold for the constants of any data."""
        if not (self.mu <= self.L <= self.L1 and self.kappa_tilde >= 1):
            raise ConfigError(
                "Constants must have mu <= L <= L1 and kappa_tilde >= 1, as for any data, got "
                f"mu={self.mu}, L={self.L}, L1={self.L1}, kappa_tilde={self.kappa_tilde}. `estimate_constants` "
                "measures them."
            )

    def at(self, batch_size: float) -> tuple[float, float, float]:
        """L_m, κ_m and κ̃_m for this batch size."""
        if not batch_size >= 1:
            raise ConfigError(
                f"The batch size must be at least 1, got {batch_size}. Write math.inf for full batches."
            )
        L_m = self.L + (self.L1 - self.L) / batch_size  # this form keeps L <= L_m <= L1 under rounding
        return L_m, L_m / self.mu, 1 + (self.kappa_tilde - 1) / batch_size

    def mass(self, batch_size: float) -> MaSS:
        """MaSS with the optimal coefficients for this batch size: lr = 1 / L_m, alpha = 1 / √(κ_m κ̃_m)."""
        L_m, kappa_m, kappa_tilde_m = self.at(batch_size)
        return MaSS(lr=1 / L_m, alpha=1 / math.sqrt(kappa_m * kappa_tilde_m), kappa=kappa_tilde_m)

    def sgd_rate(self, batch_size: float) -> float:
        """1 - 1/κ_m: the factor by which a step of SGD with learning rate 1 / L_m reduces the bound on E||w - w*||²."""
        return 1 - 1 / self.at(batch_size)[1]

    def mass_rate(self, batch_size: float) -> float:
        """1 - 1/√(κ_m κ̃_m): the factor for ``mass(batch_size)``, up to a constant. It is never above that of SGD."""
        _, kappa_m, kappa_tilde_m = self.at(batch_size)
        return 1 - 1 / math.sqrt(kappa_m * kappa_tilde_m)

    def critical_sizes(self) -> tuple[float, float]:
        """The batch sizes up to which MaSS gains linearly, and up to which it gains at all: L1 / L and κ̃, sorted."""
        low, high = sorted((self.L1 / self.L, self.kappa_tilde))
        return low, high


def estimate_constants(features: Tensor | np.ndarray, cutoff: float = 1e-6) -> Constants:
    """Estimate the constants from a sample of data.

    In the whitened coordinates z = H^(-1/2) x, L1 and κ̃ are the largest eigenvalues of E[||x||² z zᵀ] and
    E[||z||² z zᵀ]. H is decomposed directly, or through the Gram matrix of the examples if that is smaller: this takes
    time of order n d min(n, d), and memory for a few copies of the data.

    Use at least 10 d examples: with n <= d independent examples, κ̃ of the sample is simply n. In real data, directions
    in which only a few examples vary determine μ and κ̃; a larger cutoff ignores them.

    Args:
        features: inputs [n, d], or [n, outputs, d] as from ``tangent_features``.
        cutoff: eigenvalues of H up to this fraction of the largest count as zero.

    Returns:
        L, L1, mu and kappa_tilde, computed in float64.

    Raises:
        ConfigError: the features have another shape, are not finite, or are all zero.
    """
    x = torch.as_tensor(features).to(torch.float64)
    if x.dim() not in (2, 3) or x.numel() == 0 or not torch.isfinite(x).all() or not x.any():
        raise ConfigError(
            "estimate_constants needs finite features of shape [n, d] or [n, outputs, d], not all zero, got shape "
            f"{list(x.shape)}. Flatten inputs to one row per example, and remove examples with infinite or missing "
            "values."
        )
    x_nod = x.unsqueeze(1) if x.dim() == 2 else x
    curvature_r, z_nor = _whiten_features(x_nod, cutoff)
    L = curvature_r[-1].item()
    return Constants(
        L=L,
        L1=max(_largest_moment_eigenvalue(x_nod, z_nor), L),  # L1 >= L holds up to rounding
        mu=curvature_r[0].item(),
        kappa_tilde=max(_largest_moment_eigenvalue(z_nor, z_nor), 1.0),
    )


def tangent_features(model: nn.Module, x: Tensor | np.ndarray, chunk: int | None = None) -> Tensor:
    """The gradient of each output by all trainable parameters, for each example: float64 [n, outputs, P].

    These are the features of the network linearised at its parameters, f(x) + <∇f(x), w>: with them
    ``estimate_constants`` returns the constants for training that linear model. They take 8 n outputs P bytes.

    Args:
        model: the network, which is evaluated in evaluation mode and not changed.
        x: inputs, [n, ...].
        chunk: number of examples computed at once, to save memory; None for all.
    """
    model = copy.deepcopy(model).eval()
    named = {name: p.detach() for name, p in model.named_parameters() if p.requires_grad}

    def outputs(parameters: dict[str, Tensor], one: Tensor) -> Tensor:
        return functional_call(model, parameters, (one.unsqueeze(0),)).flatten()

    rows = vmap(jacrev(outputs), in_dims=(None, 0), chunk_size=chunk)(named, torch.as_tensor(x))
    return torch.cat([part.flatten(2) for part in rows.values()], 2).to(torch.float64)


def _whiten_features(x_nod: Tensor, cutoff: float) -> tuple[Tensor, Tensor]:
    """The nonzero eigenvalues of H in increasing order, and the whitened features in their directions, [n, o, r]."""
    n, outputs, d = x_nod.shape
    rows = x_nod.flatten(0, 1)
    if d <= len(rows):
        value, vector = torch.linalg.eigh(rows.T @ rows / n)
        kept = value > cutoff * value[-1]
        z = rows @ (vector[:, kept] * value[kept].rsqrt())
    else:  # rows = √n U Λ^½ Vᵀ; the Gram matrix gives U and Λ
        value, vector = torch.linalg.eigh(rows @ rows.T / n)
        kept = value > cutoff * value[-1]
        z = vector[:, kept] * math.sqrt(n)
    return value[kept], z.view(n, outputs, -1)


def _largest_moment_eigenvalue(a_nod: Tensor, z_nor: Tensor) -> float:
    """The largest eigenvalue of E[zᵀ (a aᵀ) z]."""
    weighted = a_nod @ a_nod.mT @ z_nor
    return torch.linalg.eigvalsh(z_nor.flatten(0, 1).T @ weighted.flatten(0, 1) / len(z_nor))[-1].item()
