"""The methods of examples/custom_rules/personal_methods.py equal plain PyTorch loops, in at most 30 lines each."""

import copy
import importlib.util
import inspect
import sys
from pathlib import Path

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs

SPEC = importlib.util.spec_from_file_location(
    "personal_methods", Path(__file__).parents[2] / "examples/custom_rules/personal_methods.py"
)
methods = sys.modules[SPEC.name] = importlib.util.module_from_spec(SPEC)
SPEC.loader.exec_module(methods)

K, D, COHORT, ROUNDS, STEPS, LR = 4, 6, 2, 6, 2, 0.2
LABELS = [[0, 1] * 3, [1, 2, 2] * 3, [0, 1, 2, 2] * 2, [3, 3, 0, 3, 1]]  # one client alone has label 3
Y = torch.tensor([label for labels in LABELS for label in labels])
X = torch.randn(len(Y), 5, generator=torch.Generator().manual_seed(0)) + Y[:, None] / 2
SHARES = torch.arange(len(Y)).split([len(labels) for labels in LABELS])


def networks(case):
    """The initial network of each kind of client."""
    with torch.random.fork_rng():
        torch.manual_seed(1)
        middle = [nn.BatchNorm1d(D)] if case == "normalised" else []
        first = nn.Sequential(nn.Linear(5, D), *middle, nn.Tanh(), nn.Linear(D, K))
        second = nn.Sequential(nn.Linear(5, 3), nn.Tanh(), nn.Linear(3, D), nn.Tanh(), nn.Linear(D, K))
    return [first, second] if case == "kinds" else [first]


def simulated(rule, nets, folder):
    """Runs with two of four clients in a round, and is resumed halfway; the result and the cohorts."""
    models = [rs.models.Custom(net) for net in nets]
    sim = rs.Simulation(
        data=rs.data.Arrays(X, Y, X, Y),
        partition=rs.partitions.Explicit([share.tolist() for share in SHARES]),
        model=models[0] if len(nets) == 1 else rs.models.ByClient(models, assign=[0, 1, 0, 1]),
        local=rs.Local(rs.optimizers.SGD(lr=LR), steps=STEPS),
        rule=rule,
        cohort=COHORT,
        rounds=ROUNDS,
        record="clients",
        evaluation=rs.Evaluation(test=0),  # the loops train on all examples
    )
    sim.replaced(rounds=ROUNDS // 2).run(folder)
    result = rs.resume(folder, sim)
    return result, [sorted(result.cohort(round + 1)["client"]) for round in range(ROUNDS)]


def train(net, client, extra=lambda out, x, y: 0):
    """Full-batch SGD on the cross-entropy plus a term; leaves the network in evaluation mode."""
    x, y = X[SHARES[client]], Y[SHARES[client]]
    optimizer = torch.optim.SGD(net.train().parameters(), lr=LR)
    for _ in range(STEPS):
        optimizer.zero_grad()
        out = net(x)
        (F.cross_entropy(out, y) + extra(out, x, y)).backward()
        optimizer.step()
    net.eval()


@torch.no_grad()
def means_by_label(function, client):
    x, y = X[SHARES[client]], Y[SHARES[client]]
    return {label: function(x[y == label]).mean(0) for label in y.unique().tolist()}


def numbers(net):
    return torch.cat([value.flatten() for value in net.state_dict().values() if value.is_floating_point()])


def assert_same(net, expected):
    torch.testing.assert_close(numbers(net), numbers(expected), atol=1e-5, rtol=0)


@pytest.mark.slow
@pytest.mark.parametrize("case", ["normalised", "kinds"])
def test_fd_equals_a_loop(case, tmp_path):
    nets = networks(case)
    result, cohorts = simulated(methods.FD(strength=0.7), nets, tmp_path / "run")
    own, logits = [copy.deepcopy(nets[client % len(nets)]) for client in range(4)], {}

    def distilled(out, x, y):
        known = [(row, label) for row, label in zip(out, y.tolist(), strict=True) if label in logits]
        return -0.7 * sum(logits[label].softmax(0) @ row.log_softmax(0) for row, label in known) / len(y)

    for cohort in cohorts:
        for client in cohort:
            train(own[client], client, distilled)
        sent = [means_by_label(own[client], client) for client in cohort]
        for label in set().union(*sent):
            logits[label] = torch.stack([means[label] for means in sent if label in means]).mean(0)
    assert {3 in cohort for cohort in cohorts[:-1]} == {True, False}  # so that some rounds lack a label
    for client in range(4):
        assert_same(result.model(client=client), own[client])
    assert result.totals["bits_down"] == (ROUNDS - 1) * COHORT * K * K * 32


@pytest.mark.slow
def test_fedntd_equals_a_loop(tmp_path):
    (shared,) = networks("normalised")
    result, cohorts = simulated(methods.FedNTD(beta=0.7, tau=2.0), [shared], tmp_path / "run")

    def not_true(out, x, y):
        wrong = F.one_hot(y, K) == 0
        own, teacher = (scores[wrong].view(-1, K - 1) / 2.0 for scores in (out, shared.eval()(x).detach()))
        return 0.7 * F.kl_div(own.log_softmax(1), teacher.softmax(1), reduction="batchmean")

    for cohort in cohorts:
        own = {client: copy.deepcopy(shared) for client in cohort}
        for client, net in own.items():
            train(net, client, not_true)
        total = sum(len(SHARES[client]) for client in cohort)
        for name, value in shared.state_dict().items():
            value.copy_(sum(len(SHARES[c]) / total * net.state_dict()[name] for c, net in own.items()))
    assert_same(result.model(), shared)


@pytest.mark.slow
@pytest.mark.parametrize("case", ["normalised", "kinds"])
def test_fedgh_equals_a_loop(case, tmp_path):
    nets = networks(case)
    result, cohorts = simulated(methods.FedGH(lr=0.3), nets, tmp_path / "run")
    own = [copy.deepcopy(nets[client % len(nets)]) for client in range(4)]
    head = copy.deepcopy(nets[-1][-1])
    optimizer = torch.optim.SGD(head.parameters(), lr=0.3)
    for cohort in cohorts:
        for client in cohort:
            own[client][-1].load_state_dict(head.state_dict())
            train(own[client], client)
        for client in cohort:
            means = means_by_label(own[client][:-1], client)
            optimizer.zero_grad()
            F.cross_entropy(head(torch.stack(list(means.values()))), torch.tensor(list(means))).backward()
            optimizer.step()
    for client in range(4):
        assert_same(result.model(client=client), own[client])
    assert result.totals["bits_down"] == ROUNDS * COHORT * K * (D + 1) * 32


def test_a_personal_rule_that_does_not_say_where_its_models_are_is_refused():
    class Forgetful(methods.FD):
        own_models = False

    sim = rs.Simulation(
        data=rs.data.Arrays(X, Y, X, Y),
        partition=rs.partitions.IID(2),
        model=rs.models.Custom(networks("plain")[0]),
        local=rs.Local(rs.optimizers.SGD(lr=LR), steps=1),
        rule=Forgetful(),
        rounds=1,
    )
    with pytest.raises(rs.ConfigError, match=r"Forgetful sets personal = True, but .* own_models = True"):
        sim.run(None)
    Forgetful.own_models = True
    row = sim.replaced({"evaluation.test": 0.25}).run(None).metrics.iloc[-1]
    assert row["client_loss"] == row["own_loss"] != row["server_loss"]


def definitions(name):
    """The source of a class or function of the example, and of all the example's helpers that it uses."""
    found = {name: inspect.getsource(getattr(methods, name))}
    for other, value in vars(methods).items():
        if inspect.isfunction(value) and other.startswith("_") and other != name and other in found[name]:
            found |= definitions(other)
    return found


@pytest.mark.parametrize("name", ["FD", "FedNTD", "FedGH"])
def test_a_method_has_at_most_30_lines_with_its_helpers_and_docstrings(name):
    sources = definitions(name).values()
    assert len(sources) >= 3
    assert sum(bool(line.strip()) for source in sources for line in source.splitlines()) <= 30
