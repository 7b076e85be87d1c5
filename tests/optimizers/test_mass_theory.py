"""MaSS against theory: optimal coefficients, rates, and the divergence of Nesterov's method.

The data is component-decoupled unless said otherwise: x = σ_i z e_i with i one of two coordinates and z ~ N(0, 2), so
that L = σ_1², μ = σ_2², L1 = 6 L and κ̃ = 6. Second moments of the iterates then follow an exact linear map.
"""

import math

import numpy as np
import pytest
import torch

import raysim as rs
from raysim.optimizers import SGD
from tests.optimizers.decoupled_problem import decoupled

BATCHES = [1, 2, 6, 12, 48, math.inf]


def second_moment_map(step, variances, batch_size):
    """Spectral radius of E[s sᵀ] -> E[s' s'ᵀ] for s' = step(τ) s, linear in s and affine in the curvatures τ.

    τ_i is the mean over the batch of σ_i² z² where coordinate i was drawn (else 0), so that E τ_i = σ_i² and
    Cov(τ_i, τ_k) = (6 σ_i⁴ δ_ik - σ_i² σ_k²) / m.
    """
    at_zero = step(np.zeros(2))
    parts = [step(unit) - at_zero for unit in np.eye(2)]
    mean = at_zero + sum(v * part for v, part in zip(variances, parts, strict=True))
    full = np.kron(mean, mean)
    for i, k in np.ndindex(2, 2):
        covariance = (6 * variances[i] ** 2 * (i == k) - variances[i] * variances[k]) / batch_size
        full = full + covariance * np.kron(parts[i], parts[k])
    return np.abs(np.linalg.eigvals(full)).max()


def ours(optimizer):
    """One step of the optimiser as a matrix on (x, velocity), read off its update of unit vectors."""
    size = 2 * (1 + len(optimizer.init(torch.zeros(1, 2)).keys() & {"velocity"}))

    def step(curvatures):
        x_CP = torch.eye(size, 2, dtype=torch.float64)
        state = optimizer.init(x_CP)
        if "velocity" in state:
            state["velocity"].copy_(torch.eye(size, dtype=torch.float64)[:, 2:])
        if "lr" in state:
            state["lr"].fill_(optimizer.lr)  # not the first step
        optimizer.update(x_CP, x_CP * torch.from_numpy(curvatures), state, optimizer.lr)
        return torch.cat([x_CP, *(rows for n, rows in state.items() if n == "velocity")], 1).T.numpy()

    return step


def papers(eta1, gamma, eta2):
    """One step of the paper's form as a matrix on (w, u)."""

    def step(curvatures):
        eye, h = np.eye(2), np.diag(curvatures)
        w = np.hstack([0 * eye, eye - eta1 * h])
        return np.vstack([w, (1 + gamma) * w + np.hstack([-gamma * eye, eta2 * h])])

    return step


def nesterov(eta, gamma):
    return SGD(lr=eta, momentum=gamma, nesterov=True)


@pytest.mark.parametrize("kappa", [32, 1024])
@pytest.mark.parametrize("batch_size", BATCHES)
def test_second_moments_contract_at_the_promised_rate_or_faster(kappa, batch_size):
    constants = decoupled(kappa)
    optimizer = constants.mass(batch_size)
    gamma, secondary = optimizer.coefficients()
    rate = second_moment_map(ours(optimizer), (1, 1 / kappa), batch_size)
    exact = second_moment_map(
        papers(optimizer.lr, gamma, secondary * optimizer.lr), (1, 1 / kappa), batch_size
    )
    # Eigenvalues coincide for full batches, so that rounding comes back as its cube root.
    assert rate == pytest.approx(exact, abs=1e-5)
    assert rate <= constants.mass_rate(batch_size) + 1e-5
    slow = second_moment_map(ours(SGD(lr=optimizer.lr)), (1, 1 / kappa), batch_size)
    assert slow == pytest.approx((1 - optimizer.lr / kappa) ** 2, rel=1e-2)
    assert rate < slow < 1


def test_the_rates_at_a_condition_number_of_512():
    moments = (1, 1 / 512)
    optimizer = decoupled(512).mass(1)
    gamma = optimizer.coefficients()[0]
    assert second_moment_map(ours(optimizer), moments, 1) == pytest.approx(0.98813, abs=1e-5)
    assert decoupled(512).mass_rate(1) == pytest.approx(0.99263, abs=1e-5)
    assert second_moment_map(ours(SGD(lr=1 / 6)), moments, 1) == pytest.approx(0.99935, abs=1e-5)
    assert second_moment_map(ours(nesterov(1 / 6, gamma)), moments, 1) == pytest.approx(1.500, abs=1e-3)


@pytest.mark.slow
def test_the_engine_trains_on_such_data():
    """One pass over 2,000 examples: after it MaSS is on the optimum, SGD has the weak coordinate still to learn."""
    problem = rs.data.ComponentDecoupled(scales=(1.0, 512**-0.5), examples=2000)
    optimum = torch.from_numpy(problem.load().optimum).float()
    distance = []
    for optimizer in (decoupled(512).mass(1), SGD(lr=1 / 6)):
        sim = rs.Simulation(
            data=problem,
            partition=rs.partitions.IID(clients=1),
            model=rs.models.Linear(bias=False),
            local=rs.Local(optimizer=optimizer, epochs=1, batch_size=1),
            rounds=1,
        )
        distance.append((sim.run(None).x_P - optimum).norm().item())
    assert distance[0] < 1e-4
    assert distance[1] > 0.05
