"""Armijo's line search against a naive one, its guarantees, and special cases.

How the engine runs it is in ``test_compressed_search.py``.
"""

import math

import numpy as np
import pytest
import torch

import raysim as rs
from raysim.optimizers import Armijo
from tests.optimizers.clients_by_hand import WithLoss, naive_search, two_steps

GEN = torch.Generator().manual_seed(0)


def naive(sim, mu=0.0, scale=1.0):
    """Local SGD with a search at every step, client by client; per round: mean step, mean evaluations."""
    clients, alphas, told = WithLoss(sim), {}, []
    counts = np.zeros(len(clients.shares))

    def step(i, y, x, batch):
        value = lambda at: clients.value(i, at, batch) + 0.5 * mu * (at - x).dot(at - x).item()
        g = clients.gradient(i, y, batch) + mu * (y - x)
        alphas[i], count = naive_search(value, y, g, 1.2 * alphas[i] if i in alphas else 1.0)
        counts[i] += count
        return y - scale * alphas[i] * g

    def note():
        steps = [alphas[i] for i in range(len(counts))]
        told.append([np.average(each, weights=clients.sizes) for each in (steps, counts)])
        counts[:] = 0

    return clients.averaged(sim.rounds, step, note), np.array(told)


@pytest.mark.slow
def test_equals_naive_with_mini_batches_and_warm_start():
    sim = two_steps(Armijo(lr=1.0, scale=0.7))
    expected, told = naive(sim, scale=0.7)
    for form in ("loop", "stacked", "inplace"):
        result = sim.replaced(execution=rs.Execution(form=form, block=4)).run(None)
        torch.testing.assert_close(result.x_P, expected, rtol=1e-3, atol=1e-4)
        np.testing.assert_allclose(result.metrics["step"][1:], told[:, 0], rtol=1e-5)
        np.testing.assert_allclose(result.metrics["evaluations"][1:], told[:, 1], rtol=1e-6)


def test_the_loss_searched_on_includes_a_proximal_term():
    sim = two_steps(Armijo(lr=1.0), rule=rs.rules.FedProx(mu=2.0, weighting="uniform"), rounds=8)
    expected, told = naive(sim, mu=2.0)
    result = sim.run(None)
    torch.testing.assert_close(result.x_P, expected, rtol=1e-3, atol=1e-4)
    np.testing.assert_allclose(result.metrics["step"][1:], told[:, 0], rtol=1e-5)


# ---- what the search promises, on functions whose rows know nothing of each other, to the bit ------------------


class Quadratics:
    """f_c(x) = ½ Σ_p h_cp x_p², float64; counts evaluations of each row."""

    def __init__(self, h_CP, counts_C=None, ids=None):
        self.h_CP, self.counts_C = h_CP, torch.zeros(len(h_CP)) if counts_C is None else counts_C
        self.ids = torch.arange(len(h_CP)) if ids is None else ids

    def value_and_grad(self, x_CP):
        return self._value(x_CP), self.h_CP * x_CP

    def value(self, x_CP):
        self.counts_C[self.ids] += 1
        return self._value(x_CP)

    def _value(self, x_CP):
        return 0.5 * (self.h_CP * x_CP * x_CP).sum(1)

    def picked(self, index_A):
        return Quadratics(self.h_CP[index_A], self.counts_C, self.ids[index_A])


def numbers(*shape):
    return torch.randn(*shape, generator=GEN, dtype=torch.float64)


def curvatures(C=8, P=5):
    return (
        torch.rand(C, P, generator=GEN, dtype=torch.float64)
        * 10 ** torch.linspace(-2, 3, C).double()[:, None]
    )


def searched(h_CP, x_CP, optimizer, steps=1, lr=1.0):
    x_CP, objective, state = x_CP.clone(), Quadratics(h_CP), optimizer.init(x_CP)
    for _ in range(steps):
        optimizer.step(objective, x_CP, state, lr)
    return x_CP, state, objective.counts_C


def test_searches_in_a_stack_have_the_bits_of_single_ones():
    """And each counts its own evaluations."""
    h_CP, x_CP, optimizer = curvatures(), numbers(8, 5), Armijo(lr=1.0)
    together, state, counts_C = searched(h_CP, x_CP, optimizer, 5)
    assert torch.equal(state["evaluations"][:, 0].float(), counts_C)
    assert len(state["evaluations"].unique()) > 4  # rows leave the search at different times
    for c in range(8):
        alone, own, _ = searched(h_CP[c : c + 1], x_CP[c : c + 1], optimizer, 5)
        assert torch.equal(alone[0], together[c])
        assert all(torch.equal(own[name][0], state[name][c]) for name in own)


def test_searches_take_less_than_two_evaluations_on_average():
    """Every step one acceptance; failures undo what growth does, log 1.2 / log 1.25 = 0.82 of them a step."""
    h_CP = torch.logspace(-4, 0, 5, dtype=torch.float64) * torch.logspace(-2, 3, 8)[:, None]
    _, state, _ = searched(h_CP, 10 * numbers(8, 5), Armijo(lr=1.0), 200)
    failures_C1 = (199 * math.log(1.2) - state["step"].log()) / math.log(1.25)
    torch.testing.assert_close(state["evaluations"], 200 + failures_C1)
    assert ((state["evaluations"] / 200 - 1.82).abs() < 0.2).all()


@pytest.mark.parametrize(("sigma", "backtrack"), [(0.1, 0.8), (0.5, 0.9), (0.01, 0.5)])
def test_armijos_condition_holds_at_the_step_and_not_before(sigma, backtrack):
    """Armijo's inequality holds at α and not at α / backtrack; α >= min(backtrack 2 (1 - sigma) / L, growth α')."""
    h_CP, x_CP = curvatures(), 1e9 * numbers(8, 5)  # far away: no gradient gets too small to search along
    optimizer = Armijo(lr=1.0, sigma=sigma, backtrack=backtrack)
    state, objective, first_C = optimizer.init(x_CP), Quadratics(h_CP), torch.ones(8, dtype=torch.float64)
    for _ in range(30):
        before, g_CP = x_CP.clone(), h_CP * x_CP
        optimizer.step(objective, x_CP, state, 1.0)
        alpha_C = state["step"][:, 0]
        loss = lambda a_C, x=before, g=g_CP: objective._value(x - a_C[:, None] * g)
        bound = lambda a_C, x=before, g=g_CP: objective._value(x) - sigma * a_C * (g * g).sum(1)
        assert (loss(alpha_C) <= bound(alpha_C)).all()
        longer_C = alpha_C / backtrack
        assert ((loss(longer_C) > bound(longer_C)) | (alpha_C == first_C)).all()
        least_C = torch.minimum(backtrack * 2 * (1 - sigma) / h_CP.amax(1), first_C)
        assert (alpha_C >= least_C * (1 - 1e-12)).all()
        first_C = 1.2 * alpha_C


@pytest.mark.slow
def test_converges_for_any_curvature():
    x_CP, _, _ = searched(curvatures() + 0.005, numbers(8, 5), Armijo(lr=1.0, growth=2.0), 300)
    assert x_CP.abs().max() < 1e-3


# ---- corners -------------------------------------------------------------------------------------------------


def test_max_step_caps_first_trials_and_growth():
    h_CP = torch.full((1, 2), 1e-3, dtype=torch.float64)
    for lr in (0.5, 100.0):
        _, state, _ = searched(h_CP, numbers(1, 2), Armijo(lr=1.0, max_step=2.0, growth=3.0), 6, lr)
        assert state["step"].item() == 2.0


def test_a_failed_search_takes_a_tiny_step():
    h_CP, x_CP = torch.tensor([[1.0], [1e9]], dtype=torch.float64), torch.ones(2, 1, dtype=torch.float64)
    after, state, counts = searched(h_CP, x_CP, Armijo(lr=1.0, tries=3, scale=0.5))
    torch.testing.assert_close(state["step"][:, 0], torch.tensor([1.0, 0.8**3], dtype=torch.float64))
    torch.testing.assert_close(after[:, 0], torch.tensor([0.5, 1 - 0.5e-6 * 1e9], dtype=torch.float64))
    assert counts.tolist() == [1, 3]


def test_rows_without_gradient_keep_their_step_size():
    h_CP, x_CP = curvatures(3, 2), numbers(3, 2)
    optimizer, objective = Armijo(lr=1.0), Quadratics(h_CP)
    x_CP[1] = 1e-12
    state = optimizer.init(x_CP)
    state["step"][1] = 0.3
    before = x_CP.clone()
    optimizer.step(objective, x_CP, state, 1.0)
    assert torch.equal(x_CP[1], before[1])
    assert state["step"][1].item() == 0.3
    assert objective.counts_C[1] == state["evaluations"][1] == 0
    assert (x_CP[[0, 2]] != before[[0, 2]]).all()


def test_trials_with_an_undefined_loss_fail():
    class Log(Quadratics):
        """x - log x, defined for x > 0 alone."""

        def _value(self, x_CP):
            return (x_CP - x_CP.log()).sum(1)

        def value_and_grad(self, x_CP):
            return self._value(x_CP), 1 - 1 / x_CP

        def picked(self, index_A):
            return self

    x_CP, optimizer = torch.tensor([[3.0]]), Armijo(lr=64.0)
    for _ in range(20):
        optimizer.step(Log(x_CP), x_CP, optimizer.init(x_CP), 64.0)
    assert x_CP.item() == pytest.approx(1.0, abs=1e-3)
