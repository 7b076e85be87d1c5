"""Rules of a user's own that look at all clients before these send something, where some are late."""

from dataclasses import dataclass

import pytest
import torch

import raysim as rs
from tests.support.experiments import digits

d = rs.devices


@dataclass(frozen=True)
class ByLoss(rs.rules.Rule):
    """Weighs clients by their loss, which it looks at, or which they report in training."""

    reported: bool = False
    averages = True

    def round(self, clients, server):
        if self.reported:
            clients.run(trained, server.x_P)
            loss_C = clients.reports["train_loss"]
        else:
            loss_C = clients.rows(losses, server.x_P, width=1, measure=True)[:, 0].numpy()
        assert len(loss_C) == clients.number == len(clients.ids)
        mean = clients.mean(losses, server.x_P, measure=True).item()
        assert mean == pytest.approx(losses_mean(clients, server), rel=1e-5)
        clients.note("clients", clients.number)
        return server.at(clients.weighted(kept, server.x_P, weight_C=loss_C / loss_C.sum()))


def losses_mean(clients, server):
    loss_C = clients.rows(losses, server.x_P, width=1, measure=True)[:, 0].numpy()
    return float(loss_C @ clients.weights / clients.weights.sum())


def trained(cohort, x_P):
    cohort.state.rows("mine", torch.zeros_like(x_P)).copy_(cohort.train(x_P))


def kept(cohort, x_P):
    return cohort.train(x_P)


def losses(cohort, x_P):
    return cohort.loss(x_P).unsqueeze(1)


@pytest.mark.slow
@pytest.mark.parametrize("reported", [False, True])
def test_it_sees_all_that_it_may_compute_with(reported):
    speed = d.Chosen((0, 1), 0.1, 1.0)
    fields = {"rule": ByLoss(reported), "cohort": None, "rounds": 2}
    fields |= {"partition": rs.partitions.Dirichlet(clients=5, alpha=1.0)}
    devices = rs.Devices(step_seconds=1.0, speed=speed)
    everyone = digits(devices=devices, waiting=d.FirstOf(5), **fields).run(None)
    torch.testing.assert_close(everyone.x_P, digits(**fields).run(None).x_P, rtol=0, atol=0)
    some = digits(devices=devices, waiting=d.FirstOf(3), **fields).run(None)
    assert some.metrics["clients"].tolist()[1:] == [3, 3]
    assert some.metrics["late"].tolist()[1:] == [2, 2]
