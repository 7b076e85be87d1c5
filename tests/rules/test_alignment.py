"""GradAlign, FedGA and SGA against naive versions, and the functions that they minimise."""

import itertools

import numpy as np
import pytest
import torch
from torch.nn import functional as F

import raysim as rs
from tests.rules.flat import ByHand, sampled
from tests.support.experiments import digits

# ---- against naive implementations ---------------------------------------------------------------------------


@pytest.mark.parametrize("weighting", ["examples", "uniform"])
def test_grad_align_equals_naive(weighting):
    sim = sampled(rs.rules.GradAlign(beta=0.3, weighting=weighting))
    hand = ByHand(sim)
    x = hand.start
    for round in range(sim.rounds):
        ids = hand.cohort(round)
        own = [hand.gradient(i, x) for i in ids]
        mean = hand.average(ids, own)
        there = [hand.gradient(i, x + 0.3 * (g - mean)) for i, g in zip(ids, own, strict=True)]
        x = x - 0.1 * hand.average(ids, there)
    torch.testing.assert_close(sim.run(None).x_P, x, rtol=1e-5, atol=1e-5)


@pytest.mark.parametrize(("beta", "server"), [(0.2, True), ("neutral", False)])
def test_fed_ga_equals_naive(beta, server):
    """As in the paper: the new model is the mean of the clients' models, displacements and all."""
    outer = rs.optimizers.SGD(lr=0.7, momentum=0.5) if server else None
    sim = sampled(rs.rules.FedGA(beta=beta, server=outer))
    hand, velocity = ByHand(sim), 0
    x, strength = hand.start, 0.1 * (3 - 1) / 2 if beta == "neutral" else beta
    for round in range(sim.rounds):
        ids = hand.cohort(round)
        own = [hand.gradient(i, x) for i in ids]
        mean, trained = hand.average(ids, own), []
        for i, g in zip(ids, own, strict=True):
            y = x - strength * (mean - g)
            for _ in range(3):
                y = y - 0.1 * hand.gradient(i, y)
            trained.append(y)
        change = x - hand.average(ids, trained)
        velocity = 0.5 * velocity + change if server else change
        x = x - (0.7 if server else 1) * velocity
    torch.testing.assert_close(sim.run(None).x_P, x, rtol=1e-5, atol=1e-5)


@pytest.mark.parametrize(
    ("clients", "batch", "momentum", "rounds", "form"),
    [(12, None, 0, 5, "loop"), (12, 16, 0.9, 3, "inplace"), (1, 300, 0, 3, "stacked")],
)
def test_sequential_grad_align_equals_naive(clients, batch, momentum, rounds, form):
    """Ragged mini-batches and momentum too; with one client it is the function SGA of the authors' code."""
    optimizer = rs.optimizers.SGD(lr=0.05, momentum=momentum, weight_decay=0.01)
    sim = sampled(
        rs.rules.SequentialGradAlign(beta=0.2),
        partition=rs.partitions.Dirichlet(clients=clients, alpha=0.3 if clients > 1 else 1.0),
        local=rs.Local(optimizer=optimizer, epochs=1, batch_size=batch, shuffle=False),
        cohort=min(clients, 5),
        rounds=rounds,
        execution=rs.Execution(form=form, block=3),
    )
    hand = ByHand(sim)
    x = hand.start
    for round in range(rounds):
        ids = hand.cohort(round)
        full = hand.average(ids, [hand.gradient(i, x) for i in ids])
        x = hand.average(ids, [sga(hand, i, x, full, momentum) for i in ids])
    torch.testing.assert_close(sim.run(None).x_P, x, rtol=1e-4, atol=1e-5)


def sga(hand, i, x, full, momentum):
    """One epoch of: displace, gradient on the same batch, return, SGD step."""
    y = torch.nn.Parameter(x.clone())
    sgd = torch.optim.SGD([y], lr=0.05, momentum=momentum, weight_decay=0.01)
    for part in hand.batches(i):
        away = 0.2 * (full - hand.gradient(i, y.detach(), part))
        y.grad = hand.gradient(i, y.detach() - away, part)
        sgd.step()
    return y.detach()


# ---- what they minimise --------------------------------------------------------------------------------------


def smooth(rule, **changes):
    """Six equal clients, each with a logistic model of its own: curvature that varies, and gradients that differ."""
    fields = {
        "data": rs.data.Logistic(clients=6, dimension=4, examples=40, test=10, scale=1.0, heterogeneity=2.0),
        "partition": rs.partitions.ByGroup(),
        "model": rs.models.Linear(),
        "cohort": None,
        "rounds": 1,
        "rule": rule,
    }
    return digits(**(fields | changes))


def test_grad_align_steps_along_the_gradient_of_f_plus_half_beta_variance():
    """(step - ∇f) / β = ½ ∇V + O(β), so the error falls tenfold with β; a huge step size spares float32 its digits."""
    lr, pulls = 64.0, []
    for beta in (0.0, 0.1, 0.01, 0.001):
        local = rs.Local(optimizer=rs.optimizers.SGD(lr=lr), steps=1)
        sim = smooth(rs.rules.GradAlign(beta=beta), local=local)
        step = (ByHand(sim).start - sim.run(None).x_P) / lr
        pulls.append((step - pulls[0]) / beta if beta else step)
    half = half_gradient_of_variance(sim)
    errors = [((pull - half).norm() / half.norm()).item() for pull in pulls[1:]]
    assert errors[0] < 0.2
    assert all(8 < a / b < 12 for a, b in itertools.pairwise(errors)), errors


def half_gradient_of_variance(sim):
    """By double backpropagation in float64."""
    data = sim.data.load()
    x_CM, y_CM = (torch.from_numpy(a).view(6, 40, *a.shape[1:]) for a in (data.x_train, data.y_train))
    w = ByHand(sim).start.double().requires_grad_()

    def loss(x, y):
        return F.cross_entropy(x.double() @ w[:8].view(2, 4).T + w[8:], y)

    grads = [
        torch.autograd.grad(loss(x, y), w, create_graph=True)[0] for x, y in zip(x_CM, y_CM, strict=True)
    ]
    mean = torch.stack(grads).mean(0)
    variance = torch.stack([(g - mean).square().sum() for g in grads]).mean()
    return 0.5 * torch.autograd.grad(variance, w)[0].float()


def drift(beta, lr, steps=5):
    """A round of FedGA minus as many steps of gradient descent on the mean loss."""
    local = rs.Local(optimizer=rs.optimizers.SGD(lr=lr), steps=steps)
    descent = smooth(
        rs.rules.Averaging(),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=lr), steps=1),
        rounds=steps,
    )
    return smooth(rs.rules.FedGA(beta=beta), local=local).run(None).x_P - descent.run(None).x_P


def test_neutral_beta_cancels_the_drift_of_averaging():
    """The drift is of second order in the step size, what neutral β leaves of third; twice neutral turns it round."""
    coarse, fine = 0.05, 0.025
    averaging, neutral, twice = drift(0.0, fine), drift("neutral", fine), drift(2 * fine * 4 / 2, fine)
    assert neutral.norm() < 0.1 * averaging.norm()
    assert torch.cosine_similarity(averaging, twice, dim=0) < -0.95
    assert 3 < drift(0.0, coarse).norm() / averaging.norm() < 5
    assert 6 < drift("neutral", coarse).norm() / neutral.norm() < 10


def test_neutral_beta_depends_on_each_clients_steps():
    """Clients of 10 and 30 examples in batches of 10: one stays where it is, the other is displaced by α(3-1)/2."""
    shares = [np.arange(10), np.arange(10, 40)]
    lr = rs.schedules.Step(lr=0.4, every=1, factor=0.5)
    sim = sampled(
        rs.rules.FedGA(beta="neutral", weighting="uniform"),
        partition=rs.partitions.Explicit(indices=shares),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=lr), epochs=1, batch_size=10, shuffle=False),
        cohort=None,
        rounds=2,
    )
    hand = ByHand(sim)
    x = hand.start
    for alpha in (0.4, 0.2):
        own = [hand.gradient(i, x) for i in (0, 1)]
        mean, change = hand.average([0, 1], own), []
        for i, steps in ((0, 1), (1, 3)):
            y = begin = x + alpha * (steps - 1) / 2 * (own[i] - mean)
            for b in range(steps):
                y = y - alpha * hand.gradient(i, y, slice(10 * b, 10 * b + 10))
            change.append(y - begin)
        x = x + hand.average([0, 1], change)
    torch.testing.assert_close(sim.run(None).x_P, x, rtol=1e-5, atol=1e-5)
