"""FedProx against a naive version."""

import pytest
import torch

import raysim as rs
from tests.rules.flat import ByHand, fedavg, sampled

SGD = rs.optimizers.SGD


@pytest.mark.slow
@pytest.mark.parametrize(
    ("momentum", "decay", "form"), [(0.0, 0.0, "loop"), (0.9, 0.0, "stacked"), (0.5, 0.01, "inplace")]
)
def test_equals_naive(form, momentum, decay):
    fields = {"lr": 0.1, "momentum": momentum, "weight_decay": decay}
    sim = sampled(
        rs.rules.FedProx(mu=0.5),
        local=rs.Local(optimizer=SGD(**fields), steps=3),
        execution=rs.Execution(form=form, block=3),
    )
    expected = fedavg(sim, lambda p: torch.optim.SGD(p, **fields), mu=0.5)
    # momentum at this step size doubles rounding errors over the rounds
    exact = 1e-5 if momentum == 0 else 1e-4
    torch.testing.assert_close(sim.run(None).x_P, expected, rtol=exact, atol=exact)


def test_server_optimizer_takes_the_pseudo_gradient():
    """SGD with a step size of one half goes half of the way."""
    half, whole = (
        sampled(rs.rules.FedProx(mu=0.5, server=server), rounds=1) for server in (SGD(lr=0.5), None)
    )
    start = ByHand(half).start
    torch.testing.assert_close(
        half.run(None).x_P - start, (whole.run(None).x_P - start) / 2, rtol=1e-5, atol=1e-6
    )
