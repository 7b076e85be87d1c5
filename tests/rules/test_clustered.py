"""IFCA, CFL, FedAMP and Per-FedAvg beside plain PyTorch loops, and their models in results."""

import copy
import itertools
import math

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.datasets.evaluation_sets import CLIENTS_TEST
from raysim._coordinator.preparation.initial_models import initial_models
from raysim._coordinator.prepare import prepare
from raysim.parts import Rule, local_update

pytestmark = pytest.mark.slow

R = rs.rules
CLIENTS = range(6)
ROUNDS = 3
SPLITTING = R.CFL(eps1=10.0, eps2=0.01, warmup=1)


def network():
    return nn.Sequential(nn.Linear(5, 6, bias=False), nn.BatchNorm1d(6), nn.Tanh(), nn.Linear(6, 3))


def experiment(rule, **more):
    x = np.random.default_rng(0).standard_normal((200, 5)).astype(np.float32)
    y = x[:, :3].argmax(1)
    sim = rs.Simulation(
        data=rs.data.Arrays(x[:180], y[:180], x[180:], y[180:]),
        partition=rs.partitions.PermutedLabels(rs.partitions.Sizes(6, 0.5), groups=2),
        model=network,
        local=rs.Local(rs.optimizers.SGD(lr=0.3), steps=2),
        rule=rule,
        evaluation=rs.Evaluation(test=0.2),
        rounds=ROUNDS,
    )
    return sim.replaced(**more)


def examples(sim, part=None):
    data, shards = sim.load()
    ends = itertools.pairwise((shards.held[part] if part else shards).start_N)
    return [(torch.tensor(data.x_train[a:b]), torch.tensor(data.y_train[a:b])) for a, b in ends]


def tensors(net):
    return [*net.parameters(), net[1].running_mean, net[1].running_var]


def row(net):
    return nn.utils.parameters_to_vector(tensors(net)).detach()


def weights(x):
    return x[:-12]


def module(x):
    net = network()
    nn.utils.vector_to_parameters(x.clone(), tensors(net))
    return net


def loss(net, share):
    return F.cross_entropy(net(share[0]), share[1])


def trained(x, share, mu=0.0, centre=0.0, lr=0.3, steps=2):
    net = module(x)
    optimizer = torch.optim.SGD(net.parameters(), lr)
    for _ in range(steps):
        optimizer.zero_grad()
        distance = (nn.utils.parameters_to_vector(net.parameters()) - centre).square().sum()
        (loss(net, share) + mu / 2 * distance).backward()
        optimizer.step()
    return row(net)


def mean(rows):
    return torch.stack(rows).mean(0)


def ifca(sim, shares):
    models = list(initial_models(prepare(sim), sim.rule.clusters))

    def choices():
        return [np.argmin([loss(module(x).eval(), share).item() for x in models]) for share in shares]

    for _ in range(ROUNDS):
        chosen = choices()
        for k in set(chosen):
            models[k] = mean([trained(models[k], shares[i]) for i in CLIENTS if chosen[i] == k])
    assert len(set(chosen)) > 1
    return [models[k] for k in choices()]


def halves(cluster, deltas):
    def least_cosine(pair):
        across = itertools.product(*pair)
        return min(F.cosine_similarity(weights(deltas[i]), weights(deltas[j]), 0) for i, j in across)

    parts = [[i] for i in cluster]
    while len(parts) > 2:
        a, b = max(itertools.combinations(parts, 2), key=least_cosine)
        parts.remove(b)
        a += b
    return parts


def cfl(sim, shares):
    own = [row(sim.initial_model())] * 6
    clusters = [list(CLIENTS)]
    for round in range(ROUNDS):
        deltas = [trained(own[i], shares[i]) - own[i] for i in CLIENTS]
        after = []
        for cluster in clusters:
            rows = [weights(deltas[i]) for i in cluster]
            cancel = mean(rows).norm() < sim.rule.eps1 and max(map(torch.norm, rows)) > sim.rule.eps2
            splits = cancel and len(cluster) > 2 and round >= sim.rule.warmup
            after += halves(cluster, deltas) if splits else [cluster]
        clusters = after
        for cluster in clusters:
            for i in cluster:
                own[i] = own[i] + mean([deltas[j] for j in cluster])
    assert len(clusters) > 2
    return own


def fedamp(sim, shares):
    rule = sim.rule
    own = [row(sim.initial_model())] * 6
    for _ in range(ROUNDS):
        w = [weights(x) for x in own]
        for i in CLIENTS:
            xi = [rule.alpha * math.exp(-(w[i] - v).square().sum() / rule.sigma) / rule.sigma for v in w]
            xi[i] = 1 - (sum(xi) - xi[i])
            own[i] = trained(own[i], shares[i], rule.mu, sum(xi[j] * w[j] for j in CLIENTS))
    return own


def per_fedavg(sim, shares):
    def adapted(x, share):
        return torch.cat([weights(trained(x, share, lr=sim.rule.alpha, steps=1)), x[-12:]])

    def local(x, share):
        for _ in range(2):
            v = adapted(x, share)
            x = x + trained(v, share, steps=1) - v
        return x

    x = row(sim.initial_model())
    for _ in range(ROUNDS):
        x = mean([local(x, share) for share in shares])
    return [adapted(x, share) for share in shares]


def measured(result, column):
    return result.clients.query(f"round == {ROUNDS}")[column].tolist()


@pytest.mark.parametrize(
    ("rule", "loop"),
    [(R.IFCA(3), ifca), (SPLITTING, cfl), (R.FedAMP(0.5, 0.6, 0.1), fedamp), (R.PerFedAvg(0.2), per_fedavg)],
)
def test_measured_and_stored_models_are_those_of_a_plain_loop(rule, loop, tmp_path):
    sim = experiment(rule)
    result = sim.run(tmp_path)
    expected = loop(sim, examples(sim))
    tests = examples(sim, CLIENTS_TEST)
    losses = [loss(module(expected[i]).eval(), tests[i]).item() for i in CLIENTS]
    assert measured(result, "own_loss") == pytest.approx(losses, abs=1e-5)
    for i in CLIENTS:
        torch.testing.assert_close(row(result.model(client=i)), expected[i], rtol=0, atol=1e-5)
    for nobody in (-1, 6):
        with pytest.raises(rs.ConfigError, match="does not exist"):
            result.model(client=nobody)


class OneModel(Rule):
    def round(self, clients, server):
        x_P = server.state.get("cluster", server.x_P)
        x_P = x_P + clients.mean(local_update, x_P, uniform=True)
        return server.at(x_P.clone(), cluster=x_P)

    def personal_models(self, cohort, server):
        return server.state.get("cluster", server.x_P)


class WholeModel(OneModel):
    several_models = True


@pytest.mark.parametrize(
    "rule", [R.IFCA(1), R.CFL(0.0, 0.0, 0), R.CFL(9.0, 9.0, 0), R.PerFedAvg(0.0), WholeModel()], ids=repr
)
def test_special_cases_are_fedavg(rule):
    local = rs.Local(rs.optimizers.SGD(lr=0.1, momentum=0.5), epochs=1, batch_size=10)
    fedavg = experiment(R.Averaging(weighting="uniform"), local=local).run(None)
    result = experiment(rule, local=local).run(None)
    torch.testing.assert_close(result.x_P, fedavg.x_P, rtol=0, atol=1e-5)
    assert measured(result, "own_loss") == pytest.approx(measured(fedavg, "server_loss"), abs=1e-5)


@pytest.mark.parametrize("groups", [1, 3])
def test_cfl_finds_the_groups_without_thresholds(groups):
    partition = rs.partitions.PermutedLabels(rs.partitions.IID(9), groups)
    sim = experiment(R.CFL(), data=rs.data.Digits(), model=rs.models.MLP(hidden=(16,)), partition=partition)
    assert sim.replaced(rounds=15).run(None).metrics["clusters"].iloc[-1] == groups


@pytest.mark.parametrize(("sizes", "groups"), [([50] * 10, 2), ([300, 200, 30, 10], 1)])
def test_cfl_keeps_true_groups_and_small_clients_together_over_a_long_run(sizes, groups):
    shares = rs.partitions.Explicit([some.tolist() for some in torch.arange(sum(sizes)).split(sizes)])
    sim = rs.Simulation(
        data=rs.data.Digits(),
        partition=rs.partitions.PermutedLabels(shares, groups),
        model=rs.models.Linear(),
        local=rs.Local(rs.optimizers.SGD(0.5), steps=3),
        rule=R.CFL(),
        rounds=200,
        evaluate_every=50,
    )
    assert sim.run(None).metrics["clusters"].tolist()[1:] == [groups] * 4


def test_models_without_their_statistics_are_refused():
    """``WholeModel`` in ``test_special_cases_are_fedavg`` follows the advice."""
    with pytest.raises(rs.ConfigError, match="several_models = True"):
        experiment(OneModel()).run(None)


def test_the_models_of_clusters_are_read_from_the_folder(tmp_path):
    sim = experiment(SPLITTING, rounds=2)
    sim.run(tmp_path)
    result = rs.Result.read(tmp_path, sim)
    models = [row(net).tolist() for net in result.server_models()]
    chosen = [models.index(row(result.model(client=i)).tolist()) for i in CLIENTS]
    assert chosen in ([0, 1] * 3, [1, 0] * 3)
    with pytest.raises(rs.ConfigError, match=r"Choose from \['models'\]"):
        result.server_models("cluster")


def train(net, loader):
    optimizer = torch.optim.SGD(net.parameters(), 0.1)
    for share in loader:
        optimizer.zero_grad()
        loss(net, share).backward()
        optimizer.step()


@pytest.mark.parametrize(
    "more",
    [
        {
            "keep": ["3.*"],
            "local": rs.Local(rs.optimizers.Adam(0.1), steps=2, batch_size=10, keep_state=True),
        },
        {"uplink": [rs.attacks.During(rs.attacks.LabelFlip([0]), ROUNDS, ROUNDS)]},
        {"cohort": 1, "local": rs.Local(train=train, batch_size=10)},
    ],
)
def test_tuned_models_are_the_measured_ones(more, tmp_path):
    sim = experiment(R.Averaging(), evaluation=rs.Evaluation(test=0.2, models=["tuned"]), **more)
    result = sim.run(tmp_path)
    tests = examples(sim, CLIENTS_TEST)
    losses = [loss(result.model(client=i, tuned=True), tests[i]).item() for i in CLIENTS]
    assert measured(result, "tuned_loss") == pytest.approx(losses, abs=1e-5)
    with pytest.raises(rs.ConfigError, match="belongs to a client"):
        result.weights(tuned=True)
    sim.data.x_train[0] += 1
    with pytest.raises(rs.ConfigError, match="began with"):
        result.model(client=0, tuned=True)


def test_initial_models_differ_and_a_given_network_keeps_its_body():
    sim = experiment(R.IFCA())
    models = initial_models(prepare(sim), 3)
    assert torch.equal(models[0], row(sim.initial_model()))
    assert len(models[:, 0].unique()) == 3
    given = network()
    before = copy.deepcopy(given)
    nets = [module(x) for x in initial_models(prepare(sim.replaced(model=given)), 3)]
    assert all(torch.equal(net[0].weight, given[0].weight) for net in nets)
    assert len({net[3].bias[0].item() for net in nets}) == 3
    assert torch.equal(row(given), row(before))
