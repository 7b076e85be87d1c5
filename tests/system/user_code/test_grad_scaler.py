"""A rule's term and pull do not depend on whether GradScaler or a fused optimiser divides the gradients."""

import pytest
import torch
from torch.nn import functional as F

import raysim as rs
from raysim.parts import Pull, Rule
from tests.support.experiments import digits


def pulled(cohort, x_P):
    return cohort.train(x_P, pull=Pull(0.3, x_P))


class Pulling(Rule):
    def round(self, clients, server):
        return server.at(clients.mean(pulled, server.x_P))


@pytest.mark.slow
@pytest.mark.parametrize("unscales", [False, True])
@pytest.mark.parametrize("rule", [rs.rules.FedProx(1.0), rs.rules.FedDyn(alpha=0.5), Pulling()], ids=repr)
def test_as_without_a_scaler_where_a_step_that_overflows_is_left_out(rule, unscales):
    def weights(scaled):
        def train(model, loader):
            optimizer = torch.optim.SGD(model.parameters(), 0.1, fused=scaled)
            scaler = torch.amp.GradScaler("cpu", enabled=scaled)
            for k, (x, y) in enumerate(loader):
                if k == 1 and not scaled:
                    continue
                optimizer.zero_grad()
                scaler.scale(F.cross_entropy(model(x), y) * (1e38 if k == 1 else 1)).backward()
                if unscales:
                    scaler.unscale_(optimizer)
                scaler.step(optimizer)
                scaler.update()

        return digits(local=rs.Local(train=train, batch_size=8), rule=rule, cohort=2, rounds=2).run(None).x_P

    torch.testing.assert_close(weights(True), weights(False))
