"""Averaging against a naive FedAvg with torch's optimisers, and its special cases."""

import pytest
import torch

import raysim as rs
from tests.rules.flat import ByHand, fedavg
from tests.support.experiments import digits, same

SGD, torch_sgd = rs.optimizers.SGD, torch.optim.SGD
NESTEROV = {"momentum": 0.9, "nesterov": True}
SERVERS = {
    "FedAvg": (None, lambda p: torch_sgd(p, lr=1.0)),
    "FedAvgM": (SGD(lr=0.5, momentum=0.9), lambda p: torch_sgd(p, lr=0.5, momentum=0.9)),
    "DiLoCo": (SGD(lr=0.7, **NESTEROV), lambda p: torch_sgd(p, lr=0.7, **NESTEROV)),
    "FedAdam": (rs.optimizers.Adam(lr=0.01), lambda p: torch.optim.Adam(p, lr=0.01)),
}


@pytest.mark.slow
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
        rounds=3,
        execution=rs.Execution(form=form, block=5),
    )
    expected = fedavg(sim, lambda p: torch_sgd(p, lr=0.05, momentum=0.9), theirs)
    torch.testing.assert_close(sim.run(None).x_P, expected, rtol=2e-4, atol=2e-5)


@pytest.mark.parametrize("rule", [rs.rules.Averaging(), rs.rules.FedNova()], ids=repr)
def test_zero_steps_do_not_change_the_model(rule):
    sim = digits(rule=rule, local=rs.Local(optimizer=SGD(lr=0.1), steps=0, batch_size=8))
    assert torch.equal(sim.run(None).x_P, ByHand(sim).start)


def test_repeatable_and_seeded():
    a, b, c = digits().run(None), digits().run(None), digits(seed=1).run(None)
    assert same(a, b)
    assert not torch.equal(a.x_P, c.x_P)
