"""Where the engine zeroes, reorders, defers or reuses something, a rule that looks sees what plain PyTorch gives.

Results that are trained ahead are in the tests of asynchronous rules.
"""

import copy

import numpy as np
import pytest
import torch
from scipy.sparse import csr_array
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim import parts

pytestmark = pytest.mark.slow

SIZES = [5, 30, 8, 12]
SHARES = [each.tolist() for each in np.split(np.arange(sum(SIZES)), np.cumsum(SIZES)[:-1])]
X = torch.randn(sum(SIZES) + 9, 6, generator=torch.Generator().manual_seed(0))
Y = torch.arange(len(X)) % 3
BACKENDS = ["auto", "loop", "stacked"]


def network(normalises=True):
    with torch.random.fork_rng():
        torch.manual_seed(0)
        norm = nn.BatchNorm1d(8) if normalises else nn.Identity()
        return nn.Sequential(nn.Linear(6, 8, bias=False), norm, nn.Tanh(), nn.Linear(8, 3))


def trained(net, client):
    net = copy.deepcopy(net)
    optimizer = torch.optim.SGD(net.parameters(), 0.1)
    for _ in range(3):
        optimizer.zero_grad()
        F.cross_entropy(net(X[SHARES[client]]), Y[SHARES[client]]).backward()
        optimizer.step()
    return net.eval()


def averaged(nets, weights):
    net = copy.deepcopy(nets[0])
    for name, value in net.state_dict().items():
        value.copy_(sum(w * each.state_dict()[name] for w, each in zip(weights, nets, strict=True)))
    return net


def run(round, net=None, form="auto", rounds=1, **traits):
    rule = type("Looking", (parts.Rule,), {"round": round, "gathers": True, "__module__": __name__, **traits})
    return experiment(rule(), net, form, rounds).run(None)


def experiment(rule, net=None, form="auto", rounds=2):
    return rs.Simulation(
        data=rs.data.Arrays(X[:-9], Y[:-9], X[-9:], Y[-9:]),
        partition=rs.partitions.Explicit(SHARES),
        model=rs.models.Custom(net or network()),
        local=rs.Local(rs.optimizers.SGD(0.1), steps=3),
        rule=rule,
        rounds=rounds,
        execution=rs.Execution(form=form, block=3),
    )


# ---- zeroed: running statistics ----

MODELS = {
    "models": lambda clients, x_P: clients.rows(parts.Cohort.train, x_P),
    "changes": lambda clients, x_P: x_P + clients.rows(parts.local_update, x_P),
    "second of two": lambda clients, x_P: clients.rows(lambda c, x: (ids_of(c), c.train(x)), x_P)[1],
}
MEANS = {
    "models": lambda clients, x_P: clients.mean(parts.Cohort.train, x_P, uniform=True),
    "sum of models": lambda clients, x_P: clients.sum(parts.Cohort.train, x_P) / clients.number,
    "changes": lambda clients, x_P: x_P + clients.mean(parts.local_update, x_P, uniform=True),
    "gathered changes": lambda clients, x_P: x_P + clients.rows(parts.local_update, x_P).mean(0),
}
NETWORKS = {
    "server_model": lambda clients, y_P: clients.server_model(y_P).outputs(X),
    "module": lambda clients, y_P: clients.module(y_P)(X).detach(),
    "on_gpu": lambda clients, y_P: clients.on_gpu(lambda side, z_P: side.server_model(z_P).outputs(X), y_P),
}


@pytest.mark.parametrize("way", MODELS)
@pytest.mark.parametrize("outputs", NETWORKS)
def test_a_client_model_at_the_server_has_its_own_statistics(way, outputs):
    found = {}

    def round(self, clients, server):
        y_CP = MODELS[way](clients, server.x_P)
        found.update({i: NETWORKS[outputs](clients, y_P) for i, y_P in zip(clients.ids, y_CP, strict=True)})
        found["global"] = NETWORKS[outputs](clients, server.x_P)
        return server.at(y_CP.mean(0))

    run(round)
    for client in range(4):
        torch.testing.assert_close(found[client], trained(network(), client)(X).detach())
    torch.testing.assert_close(found["global"], network().eval()(X).detach())


@pytest.mark.parametrize("way", MEANS)
def test_a_mean_at_the_server_has_the_mean_statistics_before_and_after_the_round(way):
    found = []

    def round(self, clients, server):
        mean_P = MEANS[way](clients, server.x_P)
        found.append(clients.server_model(mean_P).outputs(X))
        return server.at(mean_P)

    result = run(round)
    expected = averaged([trained(network(), client) for client in range(4)], [0.25] * 4)(X).detach()
    torch.testing.assert_close(found[0], expected)
    torch.testing.assert_close(result.model().eval()(X).detach(), expected)


def test_models_that_the_server_keeps_go_on_with_their_statistics():
    found = {}

    def round(self, clients, server):
        models_NP = server.state.get("models", server.x_P.repeat(4, 1)).clone()
        table = parts.Table(models_NP, np.arange(4))
        models_NP[clients.ids] = clients.rows(lambda cohort, starts: cohort.train(cohort.of(starts)), table)
        found.update(enumerate(clients.server_model(y_P).outputs(X) for y_P in models_NP))
        return server.at(models_NP.mean(0), models=models_NP)

    run(round, rounds=2)
    for client in range(4):
        twice = trained(trained(network(), client).train(), client)
        torch.testing.assert_close(found[client], twice(X).detach())


# ---- reordered: the cohort ----


def ids_of(cohort):
    return torch.tensor(cohort.ids_C[:, None]).float()


@pytest.mark.parametrize("mixes", [False, True])
def test_all_that_a_rule_sees_of_its_clients_has_one_order(mixes):
    def look(clients):
        ids = clients.ids.tolist()
        assert (ids == sorted(ids)) == mixes
        assert clients.weights.tolist() == [SIZES[i] for i in ids]
        assert clients.rows(ids_of, width=1)[:, 0].tolist() == ids
        assert float(clients.weighted(ids_of, weight_C=np.eye(4)[0])) == ids[0]
        clients.run(lambda cohort: cohort.report("id", ids_of(cohort)[:, 0]))
        assert clients.reports["id"].tolist() == ids
        clients.run(lambda cohort: cohort.state.rows("id", ids_of(cohort)))
        winners = clients.best(lambda cohort: -ids_of(cohort)[:, 0], "id", groups=clients.ids // 2)[0]
        assert winners.tolist() == [1, 3]

    def plain(self, clients, server):
        look(clients)
        return server.at(server.x_P + clients.mean(parts.local_update, server.x_P))

    def mixing(self, clients, server):
        server = plain(self, clients, server)
        clients.mix("id", csr_array(np.diag(clients.weights)))
        assert clients.fetch("id", np.arange(4))[:, 0].tolist() == [i * SIZES[i] for i in range(4)]
        return server

    run(mixing if mixes else plain, network(False))


# ---- reused: memory; deferred: the observed model ----


@pytest.mark.parametrize("form", BACKENDS)
def test_no_tensor_that_a_rule_has_got_changes_later(form):
    kept = []

    def keep(*tensors):
        kept.extend((each, each.clone()) for each in tensors)
        return tensors[0]

    def work(cohort, x_P):
        return keep(
            cohort.update(x_P), x_P, cohort.train(x_P), cohort.gradient(x_P), cohort.gradient(2 * x_P)
        )

    def round(self, clients, server):
        x_P = keep(server.x_P, clients.rows(work, server.x_P), clients.sum(parts.local_update, server.x_P))
        change_P = keep(clients.mean(parts.local_update, x_P), clients.mean(work, x_P))
        return server.step(rs.optimizers.SGD(1.0, momentum=0.5), -change_P)

    wide = nn.Sequential(nn.Linear(6, 40_000), nn.Linear(40_000, 3))  # small vectors are not reused
    run(round, wide, form, rounds=2)
    assert kept
    assert [i for i, pair in enumerate(kept) if not torch.equal(*(t.view(torch.int32) for t in pair))] == []


def test_an_observed_model_is_that_of_its_moment():
    def own(cohort):
        return cohort.state.rows("model")

    def round(self, clients, server):
        clients.run(lambda cohort, x_P: cohort.state.rows("model", x_P).fill_(1), server.x_P)
        observed = clients.observed_model(own)
        clients.run(lambda cohort: own(cohort).fill_(2))
        return server.at(observed)

    assert run(round, network(False), own_models=True, everyone=True).x_P.eq(1).all()


# ---- reused: the parts ----


class InSelf(parts.Rule):
    def __init__(self, log):
        self.log = log
        self.history = []
        self.scale = torch.ones(1)
        self.generator = np.random.default_rng(0)

    def round(self, clients, server):
        self.velocity = 0.9 * getattr(self, "velocity", 0) + clients.mean(parts.local_update, server.x_P)
        self.history.append(self.generator.random())
        self.log.append(server.round)
        self.scale.mul_(0.9)
        return server.at(server.x_P + sum(self.history) * self.scale * self.velocity)


def test_a_run_begins_with_the_parts_as_they_were_built():
    log = []
    sim = experiment(InSelf(log), network(False))
    first = sim.run(None).x_P
    assert sim.run(None).x_P.equal(first)
    assert (len(sim.rule.history), log) == (2, [0, 1, 0, 1])
    sim.rule.scale.fill_(2)
    changed = InSelf([])
    changed.scale.fill_(2)
    assert sim.run(None).x_P.equal(sim.replaced(rule=changed).run(None).x_P)
