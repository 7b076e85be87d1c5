"""Optimisers that read the loss: what a rule adds to it is in the loss as in the gradient, constants and all.

And where they stay where they are, they say so.
"""

from dataclasses import dataclass

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.regularisers import Term, correction, proximal
from raysim._core.interfaces import Optimizer
from raysim.optimizers import Armijo, PolyakStep
from tests.rules.late_clients import COHORT, SIZES, STEPS, World, few

CAP, C = 2.0, 0.7


def polyak(world, i, x, value, gradient, minimum=0.0):
    """Local Polyak steps on the client's loss and a term, in float64."""
    for _ in range(STEPS):
        loss, g = world.clients[i](x)
        f, g = loss + value(x) - minimum, g + gradient(x)
        x = x - (min(CAP, f / (C * g.dot(g))) if f > 0 else 0.0) * g
    return x


def prox(world, mu):
    x = world.x
    for ids in world.cohorts:
        value = lambda y, x=x: 0.5 * mu * (y - x) @ (y - x)
        ends = [polyak(world, i, x, value, lambda y, x=x: mu * (y - x)) for i in ids]
        x = np.average(ends, axis=0, weights=np.array(SIZES)[ids])
    return x


def dynamic(world, alpha, minimum):
    z, mean, own = world.x, np.zeros_like(world.x), {}
    for ids in world.cohorts:
        change = 0.0
        for i in ids:
            h = own.get(i, np.zeros_like(z))
            value = lambda y, h=h, z=z: alpha * y @ h + 0.5 * alpha * (y - z) @ (y - z)
            y = polyak(world, i, z, value, lambda y, h=h, z=z: alpha * h + alpha * (y - z), minimum)
            own[i], change = h + y - z, change + (y - z) / COHORT
        x, mean = z + change, mean + COHORT / len(world.clients) * change
        z = x + mean
    return x


def local(optimizer):
    return rs.Local(optimizer=optimizer, steps=STEPS)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked", "inplace"])
@pytest.mark.parametrize("mu", [0.3, 1.0])
def test_polyak_steps_under_a_proximal_term_equal_a_naive_loop(mu, form):
    execution = rs.Execution(form=form, block=2)
    sim = few(rs.rules.FedProx(mu=mu), local=local(PolyakStep(lr=CAP, c=C)), execution=execution)
    world = World(sim)
    expected = prox(world, mu)
    assert np.linalg.norm(expected - world.x) > 0.3
    np.testing.assert_allclose(sim.run(None).x_P, expected, rtol=1e-4, atol=1e-5)


def test_polyak_steps_under_feddyn_equal_a_naive_loop():
    """Its linear part may be negative: here the minimum is below all of it."""
    rule = rs.rules.FedDyn(alpha=0.2, weighting="uniform")
    sim = few(rule, local=local(PolyakStep(lr=CAP, c=C, minimum=-2.0)), rounds=8)
    world = World(sim)
    world.cohorts = world.cohorts[:8]
    np.testing.assert_allclose(sim.run(None).x_P, dynamic(world, 0.2, -2.0), rtol=1e-3, atol=1e-4)


@dataclass(frozen=True)
class OwnPolyak(Optimizer):
    """A user's own reading of the loss."""

    lr: float = CAP

    def step(self, objective, x_CP, state, lr):
        loss_C, grad_CP = objective.value_and_grad(x_CP)
        step_C = (loss_C / (C * grad_CP.square().sum(1))).clamp(max=lr)
        x_CP -= step_C[:, None] * grad_CP
        return loss_C


def test_own_optimisers_get_the_whole_loss():
    sim = few(rs.rules.FedProx(mu=1.0), local=local(OwnPolyak()))
    np.testing.assert_allclose(sim.run(None).x_P, prox(World(sim), 1.0), rtol=1e-4, atol=1e-5)


def test_the_loss_includes_the_constants_of_the_leaders_objective():
    """Two pulls: (λ/2) ||y - a||² + (λ_G/2) ||y - b||², however far from zero they are."""
    gen = torch.Generator().manual_seed(1)
    a_P, b_CP, y_CP = 100 + torch.randn(7, generator=gen), torch.randn(3, 7, generator=gen), None
    y_CP = a_P + 1e-3 * torch.randn(3, 7, generator=gen)
    term = proximal(0.3, a_P) + proximal(0.5, b_CP) + correction(b_CP[0])
    double = [t.double() for t in (y_CP, a_P, b_CP)]
    y, a, b = double
    expected = 0.15 * (y - a).square().sum(1) + 0.25 * (y - b).square().sum(1) + y @ b[0]
    torch.testing.assert_close(term.whole_value(y_CP).double(), expected, rtol=1e-5, atol=1e-4)
    alone = proximal(0.3, a_P).whole_value(y_CP).double()
    torch.testing.assert_close(alone, 0.15 * (y - a).square().sum(1), rtol=1e-3, atol=1e-12)
    for cut in (term.rows(1, 3), term.picked(torch.tensor([1, 2]))):
        torch.testing.assert_close(cut.whole_value(y_CP[1:]), term.whole_value(y_CP)[1:])
    assert torch.equal(Term(0.3).whole_value(y_CP), Term(0.3).value(y_CP))


# ---- staying where they are ----------------------------------------------------------------------------------


class Zero(torch.nn.Linear):
    """Least squares from zero."""

    def __init__(self):
        super().__init__(6, 1, bias=False)
        torch.nn.init.zeros_(self.weight)


def least_squares(optimizer, size):
    """Targets of a size."""
    x = np.random.Generator(np.random.PCG64(0)).standard_normal((60, 6)).astype(np.float32)
    y = (size * x[:, :1]).astype(np.float32)
    return rs.Simulation(
        data=rs.data.Arrays(x_train=x, y_train=y, x_test=x, y_test=y),
        partition=rs.partitions.IID(clients=4),
        model=rs.models.Custom(Zero),
        local=rs.Local(optimizer=optimizer, steps=2, batch_size=5),
        rule=rs.rules.Averaging(),
        rounds=20,
    )


@pytest.mark.slow
@pytest.mark.parametrize("size", [1e-9, 1e-20])
@pytest.mark.parametrize("optimizer", [Armijo(lr=1.0), PolyakStep(lr=1.0)])
def test_tiny_gradients_give_a_warning(optimizer, size):
    with pytest.warns(UserWarning, match=f"{type(optimizer).__name__} .*no step .*gradient"):
        result = least_squares(optimizer, size).run(None)
    assert not result.x_P.any()


@pytest.mark.slow
@pytest.mark.parametrize("optimizer", [Armijo(lr=1.0), PolyakStep(lr=1.0)])
def test_larger_targets_avoid_tiny_gradients(optimizer):
    loss = least_squares(optimizer, 1.0).run(None).metrics["loss"]
    assert (
        loss.iloc[-1] < 1e-3 * loss.iloc[0]
    )  # so far that gradients end below the threshold, without a word
