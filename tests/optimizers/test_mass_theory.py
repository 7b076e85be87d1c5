"""MaSS against theory: optimal coefficients, rates, and the divergence of Nesterov's method.

The data is component-decoupled unless said otherwise: x = σ_i z e_i with i one of two coordinates and z ~ N(0, 2), so
that L = σ_1², μ = σ_2², L1 = 6 L and κ̃ = 6. Second moments of the iterates then follow an exact linear map.
"""

import math

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.backends import InPlace
from raysim._clients.neural_network import torch_generator
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.neural_network.stacked_minibatch import Batch
from raysim._core import streams
from raysim.optimizers import SGD, MaSS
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


@pytest.mark.parametrize("kappa", [32, 512, 1024])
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


@pytest.mark.parametrize("kappa", [32, 512])
def test_nesterov_diverges_at_the_step_size_of_sgd(kappa):
    """For momenta of 0.6 and more, as the theorem says; the exact threshold is 0.564."""
    radius = lambda gamma: second_moment_map(ours(nesterov(1 / 6, gamma)), (1, 1 / kappa), 1)
    assert all(radius(gamma) > 1 for gamma in np.linspace(0.6, 0.999, 20))
    assert radius(0.9) == pytest.approx(1.377, abs=1e-3)
    assert radius(0.56) < 1 < radius(0.57)


def test_nesterov_is_slower_than_mass():
    """The best of a grid of step sizes and momenta is slower than what MaSS promises."""
    best = min(
        second_moment_map(papers(eta, gamma, 0.0), (1, 1 / 512), 1)
        for eta in np.geomspace(0.005, 2, 30) / 6
        for gamma in 1 - np.geomspace(0.005, 1, 30)
    )
    assert 0.9975 < best < 0.9985
    assert best > decoupled(512).mass_rate(1)


def inputs(kappa, steps, rows=2000):
    """One random example for each of many independent runs, step after step."""
    scale = torch.tensor([1.0, kappa**-0.5])
    for t in range(steps):
        place = streams.integers(streams.key(0, t, "place"), 2, rows)
        z = 2**0.5 * streams.normal(streams.key(0, t, "z"), rows)
        yield (place[:, None] == torch.arange(2)) * z[:, None] * scale


def played(optimizer, inputs_TCP):
    """Mean over the runs of ||w - w*||², before and after every step."""
    x_CP = torch.full_like(inputs_TCP[0], 0.5**0.5)
    state, distance = optimizer.init(x_CP), [1.0]
    for input_CP in inputs_TCP:
        optimizer.update(x_CP, input_CP * (input_CP * x_CP).sum(1, keepdim=True), state, optimizer.lr)
        distance.append(x_CP.square().sum(1).mean().item())
    return distance


def test_simulated_runs_converge_as_fast_as_promised_where_nesterov_diverges():
    """Measured at κ = 32 from step 100 to 400: MaSS 0.9583 a step (promised 0.9705), SGD 0.98965."""
    constants, examples = decoupled(32), list(inputs(32, 400))
    fast, slow = played(constants.mass(1), examples), played(SGD(lr=1 / 6), examples)
    rate, slow_rate = ((run[400] / run[100]) ** (1 / 300) for run in (fast, slow))
    exact = second_moment_map(ours(SGD(lr=1 / 6)), (1, 1 / 32), 1)
    assert slow_rate == pytest.approx(exact, abs=2e-4)
    assert rate < constants.mass_rate(1) < slow_rate
    for gamma in (0.9, constants.mass(1).coefficients()[0]):
        assert played(nesterov(1 / 6, gamma), examples[:60])[60] > 1000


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


def steps_to(target, optimizer, rates, seed, batch_size=64, limit=1000):
    """Steps until the training loss is at most the target, for the best of the step sizes, each a row of one stack."""
    data = rs.data.UnitSphere(rs.data.Digits()).load()
    with torch_generator.seeded(streams.key(seed, "model")):
        task = NetworkFunction(rs.models.MLP(hidden=(32,)).build(data), data.loss)
    x_n, y_n = torch.from_numpy(data.x_train), torch.from_numpy(data.y_train)
    batch = lambda of: Batch(*(t[of].expand(len(rates), *t[of].shape) for t in (x_n, y_n)), None, None)
    x_CP = task.initial().repeat(len(rates), 1)
    form, state, lr_C1 = InPlace(task), optimizer.init(x_CP), torch.tensor(rates)[:, None]
    for step in range(0, limit, 20):
        if form.value(x_CP, batch(slice(None))).nan_to_num(math.inf).min() <= target:
            return step
        for k in range(step, step + 20):
            pick = streams.integers(streams.key(seed, "batch", k), len(x_n), batch_size)
            optimizer.update(x_CP, form.gradient(x_CP, batch(pick))[1], state, lr_C1)
    return limit


@pytest.mark.parametrize("seed", [0, 1, 2])
def test_mass_needs_fewer_steps_than_sgd_on_digits(seed):
    """A network of 32 neurons with the squared loss, batches of 64, to a training loss of 0.05.

    Measured for seeds 0, 1, 2, each method at the best of seven step sizes: SGD 630, 760, 860 steps, MaSS with the
    authors' alpha and kappa 250, 170, 190. Nesterov's method, whose best step size is half as large, took 200, 240,
    230: here momentum is what matters, and the test claims no more.
    """
    rates = [0.1 * 2**k for k in range(7)]
    mass = steps_to(0.05, MaSS(lr=1.0, alpha=0.05, kappa=2.0), rates, seed)
    sgd = steps_to(0.05, SGD(lr=1.0), rates, seed)
    assert mass < sgd / 2
    assert sgd < 1000
