"""Averaging against a naive FedAvg with torch's optimisers, and its special cases."""

import numpy as np
import pytest
import torch

import raysim as rs
from tests.rules.flat import ByHand, fedavg, on_quadratics
from tests.support.experiments import digits, same

SGD, torch_sgd = rs.optimizers.SGD, torch.optim.SGD
NESTEROV = {"momentum": 0.9, "nesterov": True}
SERVERS = {
    "FedAvg": (None, lambda p: torch_sgd(p, lr=1.0)),
    "FedAvgM": (SGD(lr=0.5, momentum=0.9), lambda p: torch_sgd(p, lr=0.5, momentum=0.9)),
    "DiLoCo": (SGD(lr=0.7, **NESTEROV), lambda p: torch_sgd(p, lr=0.7, **NESTEROV)),
    "FedAdam": (rs.optimizers.Adam(lr=0.01), lambda p: torch.optim.Adam(p, lr=0.01)),
}
LOCALS = {
    "AdamW": (rs.optimizers.AdamW(lr=0.01), lambda p: torch.optim.AdamW(p, lr=0.01)),
    "Nesterov": (SGD(lr=0.05, **NESTEROV), lambda p: torch_sgd(p, lr=0.05, **NESTEROV)),
    "decay": (SGD(lr=0.1, weight_decay=0.01), lambda p: torch_sgd(p, lr=0.1, weight_decay=0.01)),
}


@pytest.mark.parametrize(
    ("server", "form"), list(zip(SERVERS, ("loop", "stacked", "inplace", "inplace"), strict=True))
)
def test_equals_naive_fedavg(server, form):
    ours, theirs = SERVERS[server]
    sim = digits(
        partition=rs.partitions.Dirichlet(clients=12, alpha=0.3),
        local=rs.Local(optimizer=SGD(lr=0.05, momentum=0.9), epochs=1, batch_size=16, shuffle=False),
        rule=rs.rules.Averaging(server=ours),
        cohort=None,
        rounds=5,
        execution=rs.Execution(form=form, block=5),
    )
    expected = fedavg(sim, lambda p: torch_sgd(p, lr=0.05, momentum=0.9), theirs)
    torch.testing.assert_close(sim.run(None).x_P, expected, rtol=2e-4, atol=2e-5)


@pytest.mark.parametrize("local", LOCALS)
def test_equals_naive_with_other_local_optimizers(local):
    ours, theirs = LOCALS[local]
    sim = digits(
        partition=rs.partitions.Dirichlet(clients=6, alpha=1.0),
        local=rs.Local(optimizer=ours, epochs=1, batch_size=32, shuffle=False),
        cohort=None,
        rounds=3,
    )
    torch.testing.assert_close(sim.run(None).x_P, fedavg(sim, theirs), rtol=1e-3, atol=5e-5)


def test_full_batch_twenty_rounds_and_uniform_weights():
    sim = digits(
        partition=rs.partitions.Dirichlet(clients=10, alpha=0.3),
        local=rs.Local(optimizer=SGD(lr=0.1), steps=1),
        rule=rs.rules.Averaging(weighting="uniform"),
        cohort=None,
        rounds=20,
    )
    expected = fedavg(sim, lambda p: torch_sgd(p, lr=0.1))
    torch.testing.assert_close(sim.run(None).x_P, expected, rtol=1e-5, atol=1e-5)


@pytest.mark.parametrize("rule", [rs.rules.Averaging(), rs.rules.FedNova()], ids=repr)
def test_zero_steps_do_not_change_the_model(rule):
    sim = digits(rule=rule, local=rs.Local(optimizer=SGD(lr=0.1), steps=0, batch_size=8))
    assert torch.equal(sim.run(None).x_P, ByHand(sim).start)


def test_equal_clients_equal_a_single_one():
    """n clients with the same data and full batches move as one of them alone does."""
    data = rs.data.Digits().load()
    x, y = data.x_train[:40], data.y_train[:40]
    local = rs.Local(optimizer=SGD(lr=0.1), steps=3)
    runs = []
    for copies in (1, 5):
        tile = rs.data.Arrays(
            x_train=np.tile(x, (copies, 1, 1, 1)), y_train=np.tile(y, copies), x_test=x, y_test=y
        )
        share = rs.partitions.Explicit(indices=[np.arange(40) + 40 * c for c in range(copies)])
        runs.append(digits(data=tile, partition=share, local=local, cohort=None).run(None).x_P)
    torch.testing.assert_close(runs[0], runs[1], rtol=1e-5, atol=1e-6)


def test_reaches_the_optimum_of_quadratics():
    """One local step is gradient descent on the sum, which ends at its minimiser."""
    data = rs.data.Quadratic(clients=6, dimension=4, examples=8, condition=4.0, heterogeneity=1.0)
    local = rs.Local(optimizer=SGD(lr=0.2), steps=1)
    sim, optimum = on_quadratics(rs.rules.Averaging(), data, local=local, rounds=200)
    torch.testing.assert_close(sim.run(None).x_P, optimum, rtol=1e-4, atol=1e-4)


def test_repeatable_and_seeded():
    a, b, c = digits().run(None), digits().run(None), digits(seed=1).run(None)
    assert same(a, b)
    assert not torch.equal(a.x_P, c.x_P)


def test_schedule_over_rounds():
    """A step size that falls to almost nothing after the first round leaves the model where that round left it."""
    falling = rs.schedules.Step(lr=0.1, every=1, factor=1e-9)
    runs = [
        digits(local=rs.Local(optimizer=SGD(lr=lr), steps=2, batch_size=8), rounds=rounds).run(None).x_P
        for lr, rounds in ((falling, 3), (0.1, 1))
    ]
    torch.testing.assert_close(*runs, rtol=0, atol=1e-6)
