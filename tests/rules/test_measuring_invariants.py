"""Laws for every rule: measuring changes no weight, and the measured network is the trained and the returned one."""

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._experiment import config
from tests.rules.every_rule import EXAMPLES, FAMILIES
from tests.support import invariants
from tests.support.experiments import needs_of

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")  # many of the pairs get advice

R = rs.rules
X = torch.randn(120, 5, generator=torch.Generator().manual_seed(0))
Y = X[:, :3].argmax(1)
SGD = rs.optimizers.SGD(0.1)
MODELS = ("server", "own", "tuned")
PROBES = [config.examples(cls)[0] for cls in config.classes(rs.probes.Probe).values()]


def network(normalises=True, p=0.3):
    norm = nn.BatchNorm1d(8) if normalises else nn.Identity()
    return nn.Sequential(nn.Linear(5, 8), norm, nn.Tanh(), nn.Dropout(p), nn.Linear(8, 3))


def experiment(rule, statistics="reestimated", **changes):
    """Rules that cannot average running statistics get a network without any."""
    fields = {
        "data": rs.data.Arrays(X[:100], Y[:100], X[100:], Y[100:]),
        "partition": rs.partitions.IID(4),
        "model": network if rule.averages else lambda: network(normalises=False),
        "local": invariants.local_for(rule),
        "rule": rule,
        "evaluation": rs.Evaluation(
            test=0.2, models=MODELS, statistics=statistics if rule.averages else "averaged"
        ),
        "rounds": 3,
        "evaluate_every": 1,
    }
    return rs.Simulation(**(fields | needs_of(rule) | changes))


def train(net, loader, client):
    optimizer = torch.optim.SGD(net.parameters(), 0.1)
    for x, y in loader:
        optimizer.zero_grad()
        client.loss(net, x, y).backward()
        optimizer.step()


WIDTHS = rs.models.Widths(network, (1, 0.5), assign=(0, 1, 0, 1))
MORE = {
    "selection by loss": (R.Averaging(), {"selection": rs.selection.PowerOfChoice(4), "cohort": 2}),
    "late newcomers": (R.Ditto(0.1), {"selection": rs.selection.RoundRobin(), "cohort": 1, "rounds": 4}),
    "personal layers": (R.MOON(), {"keep": ["4.*"]}),
    "compression and a clock": (
        R.MOON(),
        {
            "downlink": rs.compressors.TopK(0.5),
            "uplink": [rs.compressors.Feedback(rs.compressors.TopK(0.5))],
            "devices": rs.Devices(step_seconds=0.1, up=1e5),
        },
    ),
    "no shuffling": (R.FedRep(), {"local": rs.Local(SGD, steps=1, batch_size=8, shuffle=False)}),
    "training function": (R.MOON(), {"local": rs.Local(train=train, batch_size=10)}),
    "HeteroFL": (R.HeteroFL(by_label=True), {"model": WIDTHS}),
    "FjORD": (R.FjORD(), {"model": WIDTHS}),
    "Ditto on widths": (R.Ditto(0.1), {"model": WIDTHS}),
    "architectures": (R.FedProto(), {"model": rs.models.ByClient([network, network])}),
}


def probes_for(rule):
    """The built-in probes that a rule takes. A replay needs a round that all clients begin together, from one model."""
    probes = [probe for probe in PROBES if probe.after or not isinstance(rule, R.FedAMP)]
    return [probe for probe in probes if rule.waits or (probe.after and probe.any_clients)]


def seldom_measured(sim):
    # Tuning reads the optimisers' state. Under an asynchronous rule clients then train as they arrive, and not ahead
    # in one block. Blocks of other sizes round differently, so there both runs tune.
    models = MODELS if not sim.rule.waits and sim.local.remembers else ["server"]
    changes = {"evaluation.models": models, "evaluation.statistics": "averaged"}
    return sim.replaced(changes, evaluate_every=sim.rounds, probes=(), record=None)


def parameters_of(result, sim):
    """The trained parameters of the server's network and of the clients' own, without running statistics."""
    has_own = sim.rule.personal or sim.rule.own_models or sim.keep or result.kinds
    nets = [result.model(client=client) for client in ("server", *range(4 if has_own else 0))]
    return [nn.utils.parameters_to_vector(net.parameters()).detach() for net in nets]


def assert_laws(sim, folder):
    """One run measures next to nothing. The other measures all in every round, and is stopped and resumed."""
    often = sim.replaced(record="clients")
    expected = seldom_measured(sim).run(folder / "seldom")
    often.replaced(rounds=2).run(folder / "often")
    result = rs.resume(folder / "often", often)
    assert expected.status == result.status == "finished"
    torch.testing.assert_close(parameters_of(result, sim), parameters_of(expected, sim), rtol=0, atol=0)
    if sim.evaluation.statistics == "averaged":
        assert torch.equal(result.x_P, expected.x_P)  # with the running statistics
    invariants.assert_stored_networks_were_measured(often, folder / "often")


RULES = {name: many[0] for name, many in EXAMPLES.items()}
STORED = ["Averaging", "Gossip", "AsyncEASGD", *(name for name, rule in RULES.items() if rule.personal)]
"""Rules whose stored networks are read too: those that build a client's model in a way of their own, and three more."""


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in FAMILIES if name not in STORED])
def test_measuring_changes_no_weight(name):
    """One rule of each family."""
    sim = experiment(RULES[name], "averaged", probes=probes_for(RULES[name]), record="clients")
    assert torch.equal(sim.run(None).x_P, seldom_measured(sim).run(None).x_P)


@pytest.mark.slow
@pytest.mark.parametrize("name", STORED)
def test_measuring_changes_no_weight_and_its_networks_are_returned(name, tmp_path):
    assert_laws(experiment(RULES[name], probes=probes_for(RULES[name])), tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "statistics"),
    [(name, "averaged" if name == "Ditto on widths" else "reestimated") for name in MORE],
)
def test_the_same_with_other_parts(name, statistics, tmp_path):
    rule, more = MORE[name]
    assert_laws(experiment(rule, statistics, **more), tmp_path)


@pytest.mark.slow
def test_clients_that_train_ahead_differ_only_by_rounding_from_those_that_train_as_they_arrive():
    sim = experiment(R.FedBuff(buffer=2), rounds=4)
    assert sim.local.remembers
    ahead = sim.replaced({"evaluation.models": ["server"]})
    torch.testing.assert_close(ahead.run(None).x_P, sim.run(None).x_P, rtol=0, atol=2e-7)


@pytest.mark.slow
@pytest.mark.parametrize("rule", [R.MOON(), R.FedDF(steps=3)], ids=repr)
def test_frozen_networks_do_not_use_the_statistics_of_an_evaluation(rule):
    sim = experiment(rule)
    assert torch.equal(sim.run(None).x_P, sim.replaced(evaluate_every=3).run(None).x_P)


@pytest.mark.slow
@pytest.mark.parametrize(
    "rule", [R.Averaging(), R.HeteroFL(), R.HeteroFL(scaler=False), R.LocalOnly()], ids=repr
)
def test_the_returned_network_is_the_one_that_trains(rule, tmp_path):
    """One step on all examples reports the loss of the network that a client begins the round with."""
    model = rs.models.Widths(lambda: network(normalises=False, p=0), (1, 0.25), assign=(0, 1, 0, 1))
    sim = experiment(rule, "averaged", model=model, local=rs.Local(SGD, steps=1), record="clients")
    before = sim.replaced(rounds=2).run(tmp_path)
    table = sim.run(None).cohort(3)
    for client, (x, y) in enumerate(invariants.examples_of(sim)):
        loss = F.cross_entropy(before.model(client=client)(x), y).item()
        assert table["train_loss"][client] == pytest.approx(loss, rel=1e-5)
        if not rule.own_models:
            assert table["loss_before"][client] == pytest.approx(loss, rel=1e-5)


@pytest.mark.slow
def test_a_narrow_network_has_the_statistics_of_its_scaled_layers():
    sim = experiment(R.HeteroFL(), model=WIDTHS)
    net = sim.run(None).model(client=1)
    with torch.no_grad():
        inputs = net[0](torch.cat([x for x, _ in invariants.examples_of(sim)]))
    torch.testing.assert_close(net[1].running_mean, inputs.mean(0))
    torch.testing.assert_close(net[1].running_var, inputs.var(0, correction=0))


@pytest.mark.slow
def test_a_selection_asks_for_the_loss_of_the_network_that_trains():
    # Without batch normalisation, since a result's widths get other statistics than those that train.
    widths = rs.models.Widths(lambda: network(normalises=False), (1, 0.5), assign=(0, 1, 0, 1))
    sim = experiment(
        R.HeteroFL(), "averaged", model=widths, selection=rs.selection.PowerOfChoice(4), cohort=1
    )
    result = sim.replaced(rounds=4, record="clients").run(None)
    for round in range(2, 5):
        before = sim.replaced(rounds=round - 1).run(None)
        losses = [
            F.cross_entropy(before.model(client=i)(x), y)
            for i, (x, y) in enumerate(invariants.examples_of(sim))
        ]
        assert result.cohort(round)["client"].tolist() == [torch.stack(losses).argmax()]
