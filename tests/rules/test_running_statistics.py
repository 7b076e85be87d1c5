"""Batch normalisation under aggregators and users' rules. The plain simulator has the other rules and the transforms.

Running statistics are no parameters: the server's are means of the clients', whatever a rule does with the rows.
"""

from dataclasses import dataclass

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.nn.utils import parameters_to_vector

import raysim as rs
from raysim._exchange.rule import Rule
from tests.support.plain import X, Y, data, made

SIZES, LR, S = (18, 11, 7, 24), 0.1, 16  # examples of each client; step size; running statistics
ENDS = np.cumsum(SIZES)
CLIENTS = [list(range(end - size, end)) for size, end in zip(SIZES, ENDS, strict=True)]
TEN = 10 * X  # far from the statistics that the network begins with


def network():
    return nn.Sequential(nn.Linear(6, 8, bias=False), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, 3))


def sim(rule, steps=2, form="auto", **changes):
    fields = {
        "data": data(TEN),
        "partition": rs.partitions.Explicit(indices=CLIENTS),
        "model": rs.models.Custom(made(network)),
        "local": rs.Local(rs.optimizers.SGD(lr=LR), steps=steps),
        "rounds": 3,
        "rule": rule,
        "execution": rs.Execution(form=form),
    }
    return rs.Simulation(**(fields | changes))


def changes_by_hand():
    """How two steps of each client change the parameters, [C, P]."""
    changes = []
    for client in CLIENTS:
        net = made(network)().train()
        start = parameters_to_vector(net.parameters()).detach()
        optimizer = torch.optim.SGD(net.parameters(), lr=LR)
        for _ in range(2):
            optimizer.zero_grad()
            F.cross_entropy(net(TEN[client]), Y[client]).backward()
            optimizer.step()
        changes.append(parameters_to_vector(net.parameters()).detach() - start)
    return torch.stack(changes)


a = rs.aggregators
AGGREGATORS = [
    a.Krum(byzantine=0),
    a.GeometricMedian(),
    a.CenteredClipping(radius=0.05),
    a.Median(),
    a.Bucketing(aggregator=a.Mean(), size=2),
]


@pytest.mark.slow
@pytest.mark.parametrize("aggregator", AGGREGATORS, ids=lambda one: type(one).__name__)
def test_distances_ignore_statistics(aggregator):
    """Only what is compared matters here, so that one round is enough."""
    changes = changes_by_hand()
    result = sim(rs.rules.Robust(aggregator=aggregator), rounds=1).run(None)
    begun = parameters_to_vector(made(network)().parameters()).detach()
    ids = np.argsort([-size for size in SIZES])  # the cohort's order
    key = torch.tensor(0)
    if isinstance(aggregator, a.Bucketing):
        expected = changes.mean(0)
    else:
        expected = aggregator.combine(changes[ids.copy()], key, torch.zeros_like(changes[0]))
    torch.testing.assert_close(result.x_P[:-S] - begun, expected, rtol=1e-3, atol=1e-5)
    assert (result.x_P[-8:] > 0).all()


def test_shared_step_with_a_single_client():
    one = {
        "partition": rs.partitions.Explicit(indices=[list(range(60))]),
        "local": rs.Local(rs.optimizers.Armijo(lr=1.0), steps=1, keep_state=True),
    }
    ours, plain = (sim(each, **one).run(None) for each in (rs.rules.SharedStep(), rs.rules.Averaging()))
    torch.testing.assert_close(ours.x_P, plain.x_P, rtol=1e-4, atol=1e-5)


# ---- rules of a user's own ---------------------------------------------------------------------------------------


def sharp(cohort, x_P, rho):
    x_CP = x_P.expand(len(cohort), -1).clone()
    for k in range(cohort.steps_C.max()):
        grad_CP = cohort.gradient(x_CP, step=k)
        there_CP = x_CP + rho * grad_CP / grad_CP.norm(dim=1, keepdim=True)
        x_CP -= cohort.lr * cohort.gradient(there_CP, step=k)
    return x_CP - x_P


@dataclass(frozen=True)
class FedSAM(Rule):
    """Sharpness-aware minimisation on clients, as somebody would write it. Paper: none."""

    rho: float = 0.0

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(sharp, server.x_P, self.rho))


def on_batch(cohort, x_P):
    return cohort.gradient(x_P, step=0)


def on_all(cohort, x_P):
    return cohort.gradient(x_P)


@dataclass(frozen=True)
class GradientDescent(Rule):
    """Clients send gradients. Paper: none."""

    full: bool = False

    def round(self, clients, server):
        return server.at(server.x_P - LR * clients.mean(on_all if self.full else on_batch, server.x_P))


def difference(cohort, x_P):
    return cohort.train(x_P) - x_P


def model(cohort, x_P):
    return cohort.train(x_P)


@dataclass(frozen=True)
class Differences(Rule):
    """Clients send what ``train`` changed. Paper: none."""

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(difference, server.x_P))


@dataclass(frozen=True)
class Models(Rule):
    """Clients send their models. Paper: none."""

    def round(self, clients, server):
        return server.at(clients.mean(model, server.x_P))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "steps", "form"),
    [
        (FedSAM(), 3, "loop"),
        (GradientDescent(), 1, "stacked"),
        (GradientDescent(full=True), 1, "loop"),
        (GradientDescent(full=True), 1, "stacked"),
        (Differences(), 2, "loop"),
        (Models(), 2, "stacked"),
    ],
    ids=repr,
)
def test_own_rules_that_are_equivalent_to_averaging(rule, steps, form):
    own, averaging = (sim(each, steps, form).run(None) for each in (rule, rs.rules.Averaging()))
    torch.testing.assert_close(own.x_P, averaging.x_P, rtol=1e-4, atol=1e-5)
    assert own.metrics["loss"].iloc[-1] == pytest.approx(averaging.metrics["loss"].iloc[-1], rel=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked"])
def test_gradients_are_zero_after_a_clients_last_step(form):
    """Epochs of three to six batches, the last ones smaller; the clients' training loss is that of averaging too."""
    local = rs.Local(rs.optimizers.SGD(lr=LR), epochs=1, batch_size=4)
    own, averaging = (
        sim(rule, form=form, local=local).run(None) for rule in (FedSAM(), rs.rules.Averaging())
    )
    torch.testing.assert_close(own.x_P, averaging.x_P, rtol=1e-4, atol=1e-5)
    np.testing.assert_allclose(own.metrics["train_loss"][1:], averaging.metrics["train_loss"][1:], rtol=1e-4)


@pytest.mark.slow
def test_own_layers_are_refused_for_rules_without_local_training():
    with pytest.raises(rs.ConfigError, match=r"Simulation\.keep.*only takes gradients"):
        sim(FedSAM(), keep=("3.*",)).run(None)


def test_norms_ignore_statistics():
    """One step by torch: the gradient at x + ρ g / ||g||."""
    result = sim(
        FedSAM(rho=0.1), steps=1, rounds=1, partition=rs.partitions.Explicit(indices=CLIENTS[:1])
    ).run(None)
    net = made(network)().train()
    for move in (1.0, None):
        loss = F.cross_entropy(net(TEN[CLIENTS[0]]), Y[CLIENTS[0]])
        grads = torch.autograd.grad(loss, list(net.parameters()))
        if move:
            norm = torch.cat([g.flatten() for g in grads]).norm()
            with torch.no_grad():
                for p, g in zip(net.parameters(), grads, strict=True):
                    p += 0.1 * g / norm
    flat = torch.cat([g.flatten() for g in grads])
    begun = parameters_to_vector(made(network)().parameters()).detach()
    torch.testing.assert_close(result.x_P[:-S], begun - LR * flat, rtol=1e-4, atol=1e-6)


@dataclass(frozen=True)
class OwnAdam(Rule):
    """Adam on the server, by hand. Paper: none."""

    def round(self, clients, server):
        from raysim.rules.averaging import local_update

        delta_P = clients.mean(local_update, server.x_P)
        mean_P = 0.9 * server.state.get("m", torch.zeros_like(delta_P)) + 0.1 * delta_P
        square_P = 0.99 * server.state.get("v", torch.zeros_like(delta_P)) + 0.01 * delta_P**2
        return server.at(server.x_P + 0.1 * mean_P / (square_P.sqrt() + 1e-3), m=mean_P, v=square_P)


def test_server_steps_do_not_affect_statistics():
    result = sim(OwnAdam(), steps=1, rounds=1).run(None)
    plain = sim(rs.rules.Averaging(), steps=1, rounds=1).run(None)
    torch.testing.assert_close(result.x_P[-S:], plain.x_P[-S:])
    assert not torch.allclose(result.x_P[:-S], plain.x_P[:-S], atol=1e-2)


def step_in_place(cohort, x_P):
    x_CP = cohort.state.rows("model", x_P)
    x_CP -= cohort.lr * cohort.gradient(x_CP, step=0)


@dataclass(frozen=True)
class OwnGossip(Rule):
    """Decentralised SGD by gradients. Paper: none."""

    own_models = True
    everyone = True

    def round(self, clients, server):
        clients.run(step_in_place, server.x_P)
        clients.mix("model", rs.topologies.Ring().mixing(clients.number, server.round))
        return server.at(clients.mean(lambda cohort: cohort.state.look("model"), uniform=True, measure=True))


def test_models_of_clients_are_mixed_with_their_statistics():
    own = sim(OwnGossip(), steps=1).run(None)
    gossip = sim(rs.rules.Gossip(topology=rs.topologies.Ring()), steps=1).run(None)
    torch.testing.assert_close(own.x_P, gossip.x_P, rtol=1e-4, atol=1e-5)


@pytest.mark.slow
def test_drift_ignores_statistics():
    result = sim(rs.rules.Averaging(), rounds=1, probes=(rs.probes.Drift(),)).run(None)
    changes = changes_by_hand()
    expected = (changes - changes.mean(0)).square().sum(1).mean().item()
    assert result.metrics["drift"].iloc[-1] == pytest.approx(expected, rel=1e-3)


@dataclass(frozen=True)
class PartOfTheWay(Rule):
    """Weights that sum to less than 1, as those of AgnosticFL may. Paper: none."""

    def round(self, clients, server):
        weight_C = np.full(clients.number, 0.1)
        return server.at(server.x_P + clients.weighted(difference, server.x_P, weight_C=weight_C))


@pytest.mark.slow
def test_statistics_are_averaged_for_any_weights():
    part = sim(PartOfTheWay(), rounds=1).run(None)
    mean = sim(rs.rules.Averaging(weighting="uniform"), rounds=1).run(None)
    torch.testing.assert_close(part.x_P[-S:], mean.x_P[-S:])
    begun = parameters_to_vector(made(network)().parameters()).detach()
    torch.testing.assert_close(part.x_P[:-S] - begun, 0.4 * (mean.x_P[:-S] - begun), rtol=1e-3, atol=1e-6)
