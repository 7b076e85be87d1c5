"""Stochastic Polyak steps against a naive loop, on least squares with an exact fit, and special cases."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.backends import torch_compiled
from raysim.optimizers import PolyakStep
from tests.optimizers.clients_by_hand import WithLoss, two_steps

GEN = torch.Generator().manual_seed(0)


class LeastSquares:
    """f_c(x) = ½ mean_b (<a_cb, x> - y_cb)² on a batch for each row, float64; x* fits everything."""

    def __init__(self, a_CBP, best_P):
        self.a_CBP, self.y_CB = a_CBP, a_CBP @ best_P

    def value_and_grad(self, x_CP):
        rest_CB = torch.einsum("cbp,cp->cb", self.a_CBP, x_CP) - self.y_CB
        grad_CP = torch.einsum("cbp,cb->cp", self.a_CBP, rest_CB) / rest_CB.shape[1]
        return 0.5 * rest_CB.square().mean(1), grad_CP


def normal(*shape):
    return torch.randn(*shape, generator=GEN, dtype=torch.float64)


def naive(x, batches, best, cap, c, growth):
    """Row by row and step by step in numpy; returns points and the last step."""
    x, last = x.copy(), None
    for a in batches:
        rest = a @ x - a @ best
        f, g = 0.5 * np.mean(rest**2), a.T @ rest / len(rest)
        bound = cap if growth is None or last is None else growth * last
        last = min(bound, f / (c * np.sum(g**2)))
        x = x - last * g
    return x, last


@pytest.mark.parametrize(("c", "growth", "cap"), [(0.5, None, 1e9), (0.5, None, 0.3), (0.2, 1.1, 0.05)])
def test_equals_a_naive_loop(c, growth, cap):
    best, x_CP, batches = normal(6), normal(3, 6), normal(25, 3, 4, 6)
    optimizer, after = PolyakStep(lr=cap, c=c, growth=growth), x_CP.clone()
    state = optimizer.init(x_CP)
    for a_CBP in batches:
        optimizer.step(LeastSquares(a_CBP, best), after, state, cap)
    for i in range(3):
        expected, last = naive(x_CP[i].numpy(), batches[:, i].numpy(), best.numpy(), cap, c, growth)
        np.testing.assert_allclose(after[i].numpy(), expected, rtol=1e-9, atol=1e-12)
        assert state["step"][i].item() == pytest.approx(last, rel=1e-6)


def test_converges_linearly_where_everything_can_be_fitted():
    """Straight down on a log scale, whatever the curvature, without a step size (c = 1/2, no cap)."""
    best, x_CP = normal(8), normal(5, 8)
    optimizer, logs = PolyakStep(lr=1e30), []
    state = optimizer.init(x_CP)
    for step in range(46):
        if step % 15 == 0:
            logs.append((x_CP - best).square().sum(1).log10())
        optimizer.step(LeastSquares(3.0 * normal(5, 4, 8), best), x_CP, state, 1e30)
    falls_KC = torch.stack(logs)[:-1] - torch.stack(logs)[1:]  # powers of ten in 15 steps
    assert (falls_KC > 1.5).all()
    assert (falls_KC < 6).all()


def test_never_moves_away_from_a_common_minimiser():
    """With c >= 1/2 no step of a convex interpolating loss increases the distance: the theory's key inequality."""
    best, x_CP, optimizer = normal(8), normal(5, 8), PolyakStep(lr=1e30)
    for _ in range(50):
        before_C = (x_CP - best).norm(dim=1)
        optimizer.step(LeastSquares(normal(5, 2, 8), best), x_CP, optimizer.init(x_CP), 1e30)
        assert ((x_CP - best).norm(dim=1) <= before_C * (1 + 1e-12)).all()


class Given:
    """An objective with these numbers."""

    def __init__(self, loss_C, grad_CP):
        self.loss_C, self.grad_CP = loss_C, grad_CP

    def value_and_grad(self, x_CP):
        return self.loss_C, self.grad_CP


@pytest.mark.parametrize(
    ("minimum", "losses", "gradients", "moved"),
    [
        (
            0.3,
            [1.0, 0.3, 0.1, 2.3],
            [0.0, 1.0, 1.0, 2.0],
            [0.0, 0.0, 0.0, -2.0],
        ),  # (2.3 - 0.3) / (0.5 * 4) = 1
        (-2.0, [-1.0, -0.5], [1.0, 1.0], [-2.0, -3.0]),
        (0.0, [1.0, 1.0], [0.0, 0.0], [0.0, 0.0]),
        (0.0, [1e20, 1.0], [1e20, 2.0], [-2.0, -1.0]),
    ],
    ids=["some stay", "negative losses", "all are at rest", "a square beyond float32"],
)
def test_rows_at_the_minimum_do_not_move(minimum, losses, gradients, moved):
    """No gradient; a loss at, or below, what was called the minimum. All others move. Nothing is warned of."""
    gradient_C, moved_C = torch.tensor(gradients), torch.tensor(moved)
    x_CP, optimizer = torch.zeros(len(losses), 1), PolyakStep(lr=9.0, minimum=minimum)
    state = {"step": torch.full_like(x_CP, 0.7)}
    optimizer.step(Given(torch.tensor(losses), gradient_C[:, None]), x_CP, state, 9.0)
    torch.testing.assert_close(x_CP[:, 0], moved_C)
    torch.testing.assert_close(state["step"][:, 0], torch.where(moved_C == 0, 0.7, -moved_C / gradient_C))


def test_a_loss_below_the_minimum_gives_a_warning():
    x_CP, optimizer = torch.zeros(2, 1), PolyakStep(lr=1.0)
    given = Given(torch.tensor([-1.0, -0.5]), torch.ones(2, 1))
    with pytest.warns(UserWarning, match=r"below PolyakStep\.minimum=0\.0"):
        optimizer.step(given, x_CP, optimizer.init(x_CP), 1.0)
    assert not x_CP.any()


def by_hand(sim, cap, c, growth):
    """Clients one by one in torch: the final model and each round's mean last step."""
    clients, last, told = WithLoss(sim), {}, []

    def step(i, y, x, batch):
        g = clients.gradient(i, y, batch)
        bound = growth * last[i] if i in last else cap
        last[i] = min(bound, clients.value(i, y, batch) / (c * g.dot(g).item()))
        return y - last[i] * g

    def note():
        told.append(np.average([last[i] for i in range(6)], weights=clients.sizes))

    return clients.averaged(sim.rounds, step, note), told


@pytest.mark.slow
def test_local_training_equals_clients_by_hand():
    sim = two_steps(PolyakStep(lr=0.1, c=0.7, growth=1.3), rounds=8)
    expected, told = by_hand(sim, 0.1, 0.7, 1.3)
    for form in ("loop", "stacked", "inplace"):
        result = sim.replaced(execution=rs.Execution(form=form, block=4)).run(None)
        torch.testing.assert_close(result.x_P, expected, rtol=1e-3, atol=1e-4)
        np.testing.assert_allclose(result.metrics["step"][1:], told, rtol=1e-4)


@pytest.mark.slow
@pytest.mark.skipif(not torch_compiled.has_compiler(), reason="torch.compile needs a C++ compiler on a CPU")
@pytest.mark.filterwarnings("ignore")  # torch's compiler warns about itself
def test_compiled_agrees(traced):
    sim = two_steps(PolyakStep(lr=0.1, growth=1.3), rounds=3)
    runs = [sim.replaced(execution=rs.Execution(form=f, block=4)).run(None) for f in ("stacked", "compiled")]
    torch.testing.assert_close(runs[0].x_P, runs[1].x_P, rtol=1e-3, atol=1e-4)
