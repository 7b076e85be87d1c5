"""SAM and ASAM against their papers' formulas, in float64; clients train with SAM in ``tests/system/reference``."""

import numpy as np
import pytest
import torch

import raysim as rs
from tests.support.experiments import digits

SAM, ASAM = rs.optimizers.SAM, rs.optimizers.ASAM
CURVES = np.array([[3.0, 1.0, 0.2], [0.5, 2.0, 1.0]])
"""f(x) = Σ a x⁴ / 4 of two clients, whose gradient is a x³."""


class Quartic:
    """What optimisers see of f; each gradient overwrites the last."""

    def __init__(self):
        self.a_CP = torch.from_numpy(CURVES)
        self.memory_CP = torch.empty_like(self.a_CP)

    def value_and_grad(self, x_CP):
        return (self.a_CP * x_CP**4 / 4).sum(1), torch.mul(self.a_CP, x_CP**3, out=self.memory_CP)


def uphill(optimizer, x, g):
    """Foret et al. 2021, equation 2 (p = 2); Kwon et al. 2021, equation 11 with T = |x| + eta."""
    if isinstance(optimizer, ASAM):
        T = np.diag(np.abs(x) + optimizer.eta)
        return optimizer.rho * T @ T @ g / np.linalg.norm(T @ g)
    return optimizer.rho * g / np.linalg.norm(g)


@pytest.mark.parametrize(
    "optimizer",
    [SAM(lr=0.1, rho=0.3), SAM(lr=0.1, momentum=0.9, weight_decay=0.1), ASAM(lr=0.1, eta=0.2)],
    ids=repr,
)
def test_equals_the_papers_formula(optimizer):
    start = np.array([[1.0, -0.5, 2.0], [0.1, 1.5, -1.0]])
    x_CP, objective = torch.from_numpy(start.copy()), Quartic()
    state = optimizer.init(x_CP)
    losses = [optimizer.step(objective, x_CP, state, 0.1) for _ in range(5)]
    torch.testing.assert_close(losses[0], torch.from_numpy((CURVES * start**4 / 4).sum(1)))
    for c, (x, a) in enumerate(zip(start, CURVES, strict=True)):
        velocity = 0
        for _ in range(5):
            g = a * (x + uphill(optimizer, x, a * x**3)) ** 3
            velocity = optimizer.momentum * velocity + g + optimizer.weight_decay * x
            x = x - 0.1 * velocity
        np.testing.assert_allclose(x_CP[c].numpy(), x, rtol=1e-12)


@pytest.mark.parametrize("optimizer", [SAM(lr=0.1), ASAM(lr=0.1)], ids=repr)
def test_stays_at_a_stationary_point(optimizer):
    x_CP = torch.zeros(2, 3, dtype=torch.float64)
    optimizer.step(Quartic(), x_CP, optimizer.init(x_CP), 0.1)
    assert not x_CP.any()


def test_a_server_has_no_second_gradient():
    with pytest.raises(rs.ConfigError, match="SAM"):
        digits(rule=rs.rules.Averaging(server=SAM(lr=0.1)))


def test_simulated_time_counts_both_gradients():
    seconds = []
    for optimizer in (rs.optimizers.SGD(lr=0.1), SAM(lr=0.1)):
        local = rs.Local(optimizer=optimizer, steps=3, batch_size=8)
        result = digits(local=local, rounds=1, devices=rs.Devices(step_seconds=1.0)).run(None)
        seconds.append(result.metrics["sim_seconds"].iloc[-1])
    assert seconds == [3, 6]
