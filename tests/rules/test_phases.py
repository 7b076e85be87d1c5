"""Phases, passes and predictions, and FedProto, FedRep and FedRoD on them, beside plain PyTorch loops."""

import copy
import pickle
from dataclasses import dataclass

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim import parts
from tests.rules.phase_experiments import (
    ROUNDS,
    SGD,
    SHARES,
    X,
    Y,
    calling,
    experiment,
    network,
    torch_sgd,
)
from tests.support.experiments import digits

GIVEN = (X[:10] + 1, Y[-10:])
BACKENDS = ["loop", "stacked", "torch"]


def batches(x, y):
    return list(zip(x.split(4), y.split(4), strict=True))


def cross_entropy(net, x, y):
    return F.cross_entropy(net(x), y)


def fit(net, moved, steps, loss=cross_entropy):
    optimizer = torch_sgd(moved.parameters())
    net.train()
    for x, y in steps:
        net.zero_grad()
        loss(net, x, y).backward()
        optimizer.step()


def average(nets, equally=False):
    """Give all networks their mean, by the clients' examples or equally."""
    weights = [1 / len(SHARES) if equally else len(share) / 36 for share in SHARES]
    states = [net.state_dict() for net in nets]
    for name in states[0]:
        mean = sum(state[name] * weight for state, weight in zip(states, weights, strict=True))
        for state in states:
            state[name].copy_(mean)


def assert_close(found, expected):
    torch.testing.assert_close(found, expected, rtol=0, atol=1e-5)


def assert_same_weights(found, expected):
    for name, value in expected.state_dict().items():
        if value.is_floating_point():
            assert_close(found.state_dict()[name], value)


def three_phases(cohort, x_P):
    x_CP = cohort.train(x_P, on=GIVEN, steps=3)
    cohort.train(x_CP, only="3.*", epochs=2, inplace=True)
    return cohort.train(x_CP, only=["0.*", "1.*"]) - x_P


@pytest.mark.slow
@pytest.mark.parametrize("form", [*BACKENDS, pytest.param("fused", marks=pytest.mark.slow)])
def test_phases(form):
    nets = [network() for _ in SHARES]
    for _ in range(ROUNDS):
        for net, share in zip(nets, SHARES, strict=True):
            fit(net, net, batches(*GIVEN))
            fit(net, net[3], 2 * batches(X[share], Y[share]))
            fit(net, net[:3], batches(X[share], Y[share]))
        average(nets)
    assert_same_weights(experiment(calling(three_phases), form).run(None).model(), nets[0])


@pytest.mark.slow
@pytest.mark.parametrize(
    "optimizer",
    [rs.optimizers.ScheduleFreeAdamW(0.05, eps=0.01, weight_decay=1.0), rs.optimizers.Armijo(lr=5.0)],
    ids=repr,
)
def test_only_trains_as_if_the_other_layers_were_frozen(optimizer):
    def frozen():
        net = network()
        net[0].requires_grad_(False)
        return net

    local = rs.Local(optimizer, steps=4)
    rule = calling(lambda cohort, x_P: cohort.update(x_P, only=["1.*", "3.*"]))
    expected = experiment(rs.rules.Averaging(), local=local, model=rs.models.Custom(frozen))
    assert_same_weights(experiment(rule, local=local).run(None).model(), expected.run(None).model())


@pytest.mark.slow
@pytest.mark.parametrize("optimizer", [SGD, torch_sgd], ids=["raysim", "torch"])
def test_each_choice_of_layers_keeps_its_own_momentum(optimizer):
    def two_phases(cohort, x_P):
        return cohort.train(cohort.train(x_P, only="3.*"), only=["0.*", "1.*"]) - x_P

    nets = [network() for _ in SHARES]
    kept = [[torch_sgd(part.parameters()) for part in (net[3], net[:3])] for net in nets]
    for _ in range(ROUNDS):
        for net, share, optimizers in zip(nets, SHARES, kept, strict=True):
            for own in optimizers:
                for x, y in batches(X[share], Y[share]):
                    net.zero_grad()
                    F.cross_entropy(net(x), y).backward()
                    own.step()
        average(nets)
    local = rs.Local(optimizer, epochs=1, batch_size=4, shuffle=False, keep_state=True)
    assert_same_weights(experiment(calling(two_phases), "auto", local=local).run(None).model(), nets[0])


def test_a_training_function_moves_only_the_chosen_layers():
    def train(model, loader):
        fit(model, model, loader)

    def thawing(model, loader):
        fit(model.requires_grad_(), model, loader)

    rule = calling(lambda cohort, x_P: cohort.update(x_P, only=cohort.head_names))
    sim = experiment(rule, "auto", local=rs.Local(train=train, batch_size=4, shuffle=False))
    assert_close(sim.run(None).x_P, experiment(rule).run(None).x_P)
    with pytest.raises(rs.ConfigError, match=r"changed '0\.weight' too"):
        sim.replaced(local=rs.Local(train=thawing)).run(None)


@pytest.mark.parametrize(
    ("unit", "seconds"),
    [("step_seconds", 3 + 15 + (3 + 2 * 5) / 3), ("example_seconds", 10 + 60 + (10 + 2 * 20) / 3)],
)
def test_passes_and_the_time_of_the_slowest_client(unit, seconds):
    def both(net, x_B, y_B, teacher, factor):
        return net.features(x_B), factor * teacher(x_B)

    def work(cohort, x_P):
        net = network().eval()
        z_CD, out_CK = cohort.sum(both, x_P, parts.Frozen(x_P), parts.Each(cohort.ids_C))
        out_CNK = cohort.outputs(x_P, GIVEN[0])
        for c, i in enumerate(cohort.ids_C):
            assert_close(z_CD[c], net[:3](X[SHARES[i]]).sum(0))
            assert_close(out_CK[c], i * net(X[SHARES[i]]).sum(0))
            assert_close(out_CNK[c], net(GIVEN[0]))
            assert cohort.label_counts()[c].tolist() == Y[SHARES[i]].bincount(minlength=3).tolist()
        return three_phases(cohort, x_P)

    last = experiment(calling(work), rounds=1, devices=rs.Devices(**{unit: 1.0})).run(None).metrics.iloc[-1]
    assert last["sim_seconds"] == pytest.approx(seconds)
    assert last["examples_seen"] == 3 * 10 + 4 * 36


def test_private_phases_are_accounted_and_passes_refused():
    def epsilon(function, epochs):
        privacy = rs.privacy.DPSGD(clip=1.0, noise_multiplier=2.0)
        local = rs.Local(SGD, epochs=epochs, batch_size=4, privacy=privacy)
        sim = experiment(calling(function), "auto", local=local, model=rs.models.MLP(hidden=(4,)), rounds=1)
        return sim.run(None).metrics["example_epsilon"].iloc[-1]

    def phases(cohort, x_P):
        return cohort.update(cohort.train(x_P, on=GIVEN), epochs=3, only=cohort.head_names)

    assert epsilon(phases, 1) == epsilon(lambda cohort, x_P: cohort.update(x_P), 3)
    with pytest.raises(rs.ConfigError, match="does not protect"):
        epsilon(lambda cohort, x_P: cohort.label_counts(), 1)
    with pytest.raises(rs.ConfigError, match="does not protect"):
        epsilon(lambda cohort, x_P: cohort.sum(cross_entropy, x_P), 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"only": "head.*"}, "matches no parameter"),
        ({"only": "1.running_*"}, "no trainable parameter"),
        ({"epochs": 0}, "1 or more whole"),
        ({"epochs": 1.5}, "1 or more whole"),
        ({"epochs": 1, "steps": 2}, "either a number of steps or of epochs"),
        ({"on": X}, "inputs, targets"),
        ({"on": (X[:, :2], Y)}, r"inputs of shape \[5\]"),
        ({"on": (X, Y[:3])}, "36 inputs"),
        ({"on": (X, None)}, "loss=parts.loss"),
    ],
)
def test_refused_phases(options, message):
    with pytest.raises(rs.ConfigError, match=message):
        experiment(calling(lambda cohort, x_P: cohort.update(x_P, **options))).run(None)


@pytest.mark.slow
@pytest.mark.parametrize("form", BACKENDS)
def test_fedrep(form, tmp_path):
    nets = [network() for _ in SHARES]
    for _ in range(ROUNDS):
        for net, share in zip(nets, SHARES, strict=True):
            fit(net, net[3], 2 * batches(X[share], Y[share]))
            fit(net, net[:3], batches(X[share], Y[share]))
        average([net[:3] for net in nets], equally=True)
    result = experiment(rs.rules.FedRep(head_epochs=2), form).run(tmp_path)
    for i, net in enumerate(nets):
        assert_same_weights(result.model(client=i), net)
    assert result.totals["bits_up"] == ROUNDS * 3 * 32 * (5 * 6 + 4 * 6)


@pytest.mark.slow
def test_fedrep_on_full_batches_is_head_steps():
    adam = rs.optimizers.Adam(0.01, eps=1e-3)
    keep = ["3.*", "1.bias"]
    epochs = experiment(rs.rules.FedRep(2), keep=keep, local=rs.Local(adam, epochs=3, keep_state=True))
    steps = epochs.replaced(
        rule=rs.rules.Averaging(weighting="uniform"), local=rs.Local(adam, 5, keep_state=True, head_steps=2)
    )
    assert_close(epochs.run(None).x_P, steps.run(None).x_P)


@pytest.mark.slow
@pytest.mark.parametrize("form", BACKENDS[:2])
def test_fedrod(form, tmp_path):
    nets = [network() for _ in SHARES]
    heads = [nn.Linear(6, 3) for _ in SHARES]
    for p in nn.ModuleList(heads).parameters():
        nn.init.zeros_(p)
    for _ in range(ROUNDS):
        for net, head, share in zip(nets, heads, SHARES, strict=True):

            def loss(both, x, y, share=share):
                z = both[0][:3](x)
                out = both[0][3](z)
                balanced = F.cross_entropy(out + Y[share].bincount(minlength=3).log(), y)
                return balanced + F.cross_entropy(out.detach() + both[1](z.detach()), y)

            both = nn.ModuleList([net, head])
            fit(both, both, batches(X[share], Y[share]), loss)
        average(nets)
    result = experiment(rs.rules.FedRoD(), form).run(tmp_path)
    net = nets[0].eval()
    assert_same_weights(result.model(client="server"), net)
    for i, head in enumerate(heads):
        assert_close(result.model(client=i)(X), net(X) + head(net[:3](X)))


@pytest.mark.slow
@pytest.mark.parametrize("form", BACKENDS)
def test_fedproto(form, tmp_path):
    nets = [network() for _ in SHARES]
    prototypes = None

    def loss(net, x, y):
        z = net[:3](x)
        pull = 0 if prototypes is None else F.mse_loss(z, prototypes[y])
        return F.cross_entropy(net[3](z), y) + 0.7 * pull

    for _ in range(ROUNDS):
        means = [[], [], []]
        for net, share in zip(nets, SHARES, strict=True):
            fit(net, net, batches(X[share], Y[share]), loss)
            z = net.eval()[:3](X[share]).detach()
            for k in Y[share].unique():
                means[k].append(z[Y[share] == k].mean(0))
        prototypes = torch.stack([sum(of_class) / len(of_class) for of_class in means])
    result = experiment(rs.rules.FedProto(0.7), form).run(tmp_path)
    for i, net in enumerate(nets):
        model = result.model(client=i)
        own = Y[SHARES[i]].unique()
        assert_same_weights(model, net)
        assert torch.equal(model(X).argmax(1), own[torch.cdist(net[:3](X), prototypes[own]).argmin(1)])
    assert result.totals["bits_up"] == ROUNDS * 3 * 32 * (6 * 3 + 3)
    assert result.totals["bits_down"] == (ROUNDS - 1) * 3 * 32 * (6 * 3 + 3)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "simpler"),
    [(rs.rules.FedProto(0), rs.rules.LocalOnly()), (rs.rules.FedRoD(0), rs.rules.Averaging())],
)
def test_reductions(rule, simpler):
    reset = {"local.keep_state": False}  # LocalOnly would keep its momentum
    assert_close(*(experiment(each).replaced(reset).run(None).x_P for each in (rule, simpler)))


def evaluate(model, loader):
    x, y = next(iter(loader))
    return {"loss": cross_entropy(model.eval(), x, y).item()}


@pytest.mark.slow
@pytest.mark.parametrize("function", [None, evaluate])
def test_evaluation_and_result_predict_alike(function, tmp_path):
    evaluation = rs.Evaluation(test=0.3, function=function)
    partition = rs.partitions.Dirichlet(3, 0.3)
    local = rs.Local(SGD, steps=2)
    sim = digits(rule=rs.rules.FedProto(), partition=partition, cohort=2, local=local, evaluation=evaluation)
    result = sim.run(tmp_path)
    dataset, shards = sim.load()
    held = slice(*shards.held["clients' test"].start_N[1:3])
    model = pickle.loads(pickle.dumps(copy.deepcopy(result.model(client=1))))
    loss = cross_entropy(model, torch.tensor(dataset.x_train[held]), torch.tensor(dataset.y_train[held]))
    assert result.clients.query("client == 1")["own_loss"].iloc[-1] == pytest.approx(loss.item(), abs=1e-5)


@pytest.mark.slow
def test_a_saved_program_predicts_by_the_rule(tmp_path):
    result = experiment(rs.rules.FedProto()).run(tmp_path / "run")
    result.save(tmp_path / "client.pt2", client=0)
    assert_close(torch.export.load(tmp_path / "client.pt2").module()(X), result.model(client=0)(X))
    result.save(tmp_path / "client.onnx", client=0)  # which compares the file with the model
    with pytest.raises(rs.ConfigError, match="weights alone"):
        result.save(tmp_path / "client.safetensors", client=0)


def test_older_rules_may_have_fields_of_the_new_names():
    @dataclass(frozen=True)
    class Older(parts.Rule):
        predict: int
        keeps_head: bool
        share: float

        def round(self, clients, server):
            return rs.rules.Averaging().round(clients, server)

    assert torch.equal(
        experiment(Older(1, True, 0.5)).run(None).x_P, experiment(rs.rules.Averaging()).run(None).x_P
    )
