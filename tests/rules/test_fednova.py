"""FedNova against its authors' code, and its measure of work."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.weights_of_gradients import work
from tests.rules.flat import ByHand, average
from tests.support.experiments import digits

SGD = rs.optimizers.SGD


def ragged(rule, optimizer, **changes):
    """Clients of different sizes, so of different numbers of steps, with batches in stored order."""
    fields = {
        "partition": rs.partitions.Dirichlet(clients=10, alpha=0.3),
        "local": rs.Local(optimizer=optimizer, epochs=1, batch_size=48, shuffle=False),
        "rule": rule,
        "cohort": None,
        "rounds": 5,
    }
    return digits(**(fields | changes))


def naive(sim, lr, rho=0.0, mu=0.0):
    """The round of the authors' code: local steps with their counters, then the normalised average."""
    hand = ByHand(sim)
    x = hand.start.clone()
    for r in range(sim.rounds):
        direction, amount, ids = [], [], hand.cohort(r)
        for i in ids:
            y, v, counter, a, tau = x.clone(), torch.zeros_like(x), 0.0, 0.0, 0
            for part in hand.batches(i):
                v = rho * v + hand.gradient(i, y, part) + mu * (y - x)
                y = y - lr * v
                tau += 1
                if rho:
                    counter = rho * counter + 1
                    a += counter
                elif mu:
                    a = a * (1 - lr * mu) + 1
                else:
                    a += 1
            direction.append((x - y) / a)
            amount.append(float(tau if mu else a))
        p = np.array(hand.sizes, float)[ids]
        p /= p.sum()
        x = x - float(p @ amount) * average(direction, p)
    return x


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "cohort"), [("plain", 4), ("momentum", None), ("proximal", 4)])
def test_equals_the_authors_code(kind, cohort):
    rho, mu = {"plain": (0.0, 0.0), "momentum": (0.9, 0.0), "proximal": (0.0, 1.0)}[kind]
    lr = 0.01 if rho else 0.05
    sim = ragged(rs.rules.FedNova(mu=mu), SGD(lr=lr, momentum=rho), cohort=cohort)
    steps = sim.local.steps_of(np.array(ByHand(sim).sizes))
    assert len(set(steps)) > 2
    torch.testing.assert_close(sim.run(None).x_P, naive(sim, lr, rho, mu), rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize(
    ("rho", "nesterov", "eta_mu"),
    [(0.9, False, 0.0), (0.9, True, 0.0), (0.0, False, 0.2), (0.5, False, 0.1), (0.5, True, 0.1)],
)
def test_a_is_the_sum_of_the_weights_of_the_gradients(rho, nesterov, eta_mu):
    """Autograd through the local steps themselves: (x - y) / η is linear in the gradients that come in."""
    for steps in (1, 2, 7):
        g = torch.zeros(steps, requires_grad=True, dtype=torch.float64)
        moved, v = torch.zeros((), dtype=torch.float64), 0.0  # (x - y) / η
        for k in range(steps):
            full = g[k] - eta_mu * moved
            v = rho * v + full
            moved = moved + (full + rho * v if nesterov else v)
        (weights,) = torch.autograd.grad(moved, g)
        assert work(steps, rho, nesterov, eta_mu)[steps] == pytest.approx(weights.sum().item())


def test_a_of_momentum_is_the_papers_closed_form():
    rho, tau = 0.9, 13
    assert work(tau, rho)[tau] == pytest.approx((tau - rho * (1 - rho**tau) / (1 - rho)) / (1 - rho))
    assert work(5).tolist() == [0, 1, 2, 3, 4, 5]


def test_schedules_that_grow_too_large_are_refused_in_that_round():
    """Warming up to 0.5 in 5 rounds: mu = 2.2 is too much from the fifth on."""
    optimizer = SGD(lr=rs.schedules.WarmUp(rounds=5, then=0.5))
    local = rs.Local(optimizer=optimizer, steps=2)
    sim = digits(local=local, rule=rs.rules.FedNova(mu=2.2), rounds=8)
    assert sim.replaced(rounds=3).run(None).status == "finished"
    with pytest.raises(rs.ConfigError, match=r"got 1\.1: .* mu below 2"):
        sim.run(None)
