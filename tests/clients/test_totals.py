"""Weighted sums that client functions compute themselves equal the sums of their rows."""

import numpy as np
import pytest
import torch

import raysim as rs
from raysim._clients.cohort import Cohort
from raysim._clients.worker import ClientWorker
from raysim._coordinator.prepare import prepare
from raysim.rules.alignment import full_gradient
from raysim.rules.averaging import local_update
from tests.support.experiments import digits

SGD = rs.optimizers.SGD
RAGGED = rs.partitions.Dirichlet(clients=9, alpha=0.3)


def cohort(**changes):
    """All clients of an experiment as one block."""
    ready = prepare(digits(partition=RAGGED, cohort=None, execution=rs.Execution(block=9), **changes))
    return Cohort(ClientWorker(ready.setup), ready.plan(0), 0, 9), ready.network.initial()


@pytest.mark.parametrize("batch", [None, 4])
@pytest.mark.parametrize("function", [local_update, full_gradient])
def test_equal_to_the_sum_of_rows(function, batch):
    clients, x_P = cohort(local=rs.Local(SGD(lr=0.3), steps=1, batch_size=batch))
    weight_C = torch.rand(9)
    total_P = function(clients, x_P, weight_C=weight_C)
    losses = dict(clients.reports)
    rows_CP = function(clients, x_P)
    torch.testing.assert_close(total_P, weight_C @ rows_CP, rtol=1e-4, atol=1e-6)
    for name, value_C in losses.items():
        torch.testing.assert_close(value_C, clients.reports[name])


NOT_ONE_PLAIN_STEP = {
    "two steps": {"local": rs.Local(SGD(lr=0.3), steps=2, batch_size=4)},
    "an epoch": {"local": rs.Local(SGD(lr=0.3), epochs=1, batch_size=20)},
    "momentum": {"local": rs.Local(SGD(lr=0.3, momentum=0.9), steps=1, batch_size=4)},
    "weight decay": {"local": rs.Local(SGD(lr=0.3, weight_decay=0.1), steps=1, batch_size=4)},
    "another optimiser": {"local": rs.Local(rs.optimizers.Adam(lr=0.3), steps=1, batch_size=4)},
    "an objective": {
        "local": rs.Local(
            SGD(lr=0.3), steps=1, batch_size=4, objective=rs.objectives.Adversarial(radius=0.1, steps=1)
        )
    },
    "convolutions": {"local": rs.Local(SGD(lr=0.3), steps=1, batch_size=4), "model": rs.models.CNN()},
}


@pytest.mark.slow
@pytest.mark.parametrize("name", NOT_ONE_PLAIN_STEP)
def test_sums_of_other_training(name):
    clients, x_P = cohort(**NOT_ONE_PLAIN_STEP[name])
    total_P = local_update(clients, x_P, weight_C=torch.ones(9))
    torch.testing.assert_close(total_P, local_update(clients, x_P).sum(0), rtol=1e-4, atol=1e-6)


def test_a_run_is_parallel_sgd():
    """One step of every client on all of its data is a step of gradient descent on the mean loss."""
    sim = digits(partition=RAGGED, cohort=None, local=rs.Local(SGD(lr=0.3), steps=1), rounds=3)
    data, net = sim.data.load(), sim.initial_model().double()
    x, y = torch.from_numpy(data.x_train).double(), torch.from_numpy(data.y_train)
    used = np.concatenate(sim.split(data))
    for _ in range(3):
        net.zero_grad()
        torch.nn.functional.cross_entropy(net(x[used]), y[used]).backward()
        with torch.no_grad():
            for p in net.parameters():
                p -= 0.3 * p.grad
    expected_P = torch.cat([p.detach().reshape(-1) for p in net.parameters()])
    torch.testing.assert_close(sim.run(None).x_P.double(), expected_P, rtol=1e-5, atol=1e-6)
