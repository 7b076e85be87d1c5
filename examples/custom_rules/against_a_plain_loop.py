"""Tests a rule against its paper's formulas, written as a plain loop.

    pytest examples/custom_rules/against_a_plain_loop.py

If all clients take part and ``batch_size`` is left out, training is not random, so both must give the same model.
Shapes: C clients, P parameters.
"""

from dataclasses import dataclass

import torch
from torch import Tensor

import raysim as rs
from raysim.parts import Clients, Cohort, Rule, Server


@dataclass(frozen=True)
class Extrapolated(Rule):
    """FedExP, whose server learning rate grows when the clients disagree."""

    eps: float = 0.001

    def round(self, clients: Clients, server: Server) -> Server:
        """Step along the mean update, and add the learning rate to the metrics."""
        delta_P, square_1 = clients.mean(_measured_update, server.x_P)
        lr = max(1.0, float(square_1 / (2 * (delta_P.square().sum() + self.eps))))
        clients.note("server_lr", lr)
        return server.at(server.x_P + lr * delta_P)


def _measured_update(cohort: Cohort, x_P: Tensor) -> tuple[Tensor, Tensor]:
    delta_CP = cohort.update(x_P)
    return delta_CP, delta_CP.square().sum(1, keepdim=True)


def test_extrapolated() -> None:
    """Two unequal clients fit a linear map for five rounds of two steps."""
    x, y = torch.randn(2, 12, 3, generator=torch.Generator().manual_seed(0))
    shares, W = [list(range(4)), list(range(4, 12))], torch.zeros(3, 3)
    for _ in range(5):
        mean, square = torch.zeros(3, 3), 0.0
        for share in shares:
            V = W.clone()
            for _ in range(2):
                V -= 0.1 * (V @ x[share].T - y[share].T) @ x[share] / len(share)
            mean += len(share) / 12 * (V - W)
            square += len(share) / 12 * float((V - W).square().sum())
        W += max(1, square / (2 * (float(mean.square().sum()) + 0.001))) * mean

    net = torch.nn.Linear(3, 3, bias=False)
    torch.nn.init.zeros_(net.weight)
    small = rs.Simulation(
        data=rs.data.Arrays(x, y, x, y),
        partition=rs.partitions.Explicit(shares),
        model=rs.models.Custom(net),
        local=rs.Local(optimizer=rs.optimizers.SGD(lr=0.1), steps=2),
        rule=Extrapolated(),
        rounds=5,
    )
    torch.testing.assert_close(small.run(folder=None).x_P.view(3, 3), W)
