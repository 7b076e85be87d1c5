"""A rule's loss, MOON and FedLC beside plain PyTorch loops."""

import copy
from dataclasses import dataclass
from typing import Any

import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim import parts

X = torch.randn(36, 6, generator=torch.Generator().manual_seed(0))
Y = X[:, :3].argmax(1)
SHARES = [list(range(6)), list(range(6, 16)), list(range(16, 22)), list(range(22, 36))]
Y[:6] = Y[:6].clamp(max=1)  # the first client lacks a class
SGD = {"lr": 0.2, "momentum": 0.5, "weight_decay": 0.01}
MOON = rs.rules.MOON(mu=2.0)


def network(*middle):
    with torch.random.fork_rng():
        torch.manual_seed(0)
        return nn.Sequential(nn.Linear(6, 8), *middle, nn.Tanh(), nn.Linear(8, 3))


def simulation(rule, net=None, form="auto", block=4, local=None, **fields):
    settings = {"optimizer": rs.optimizers.SGD(**SGD), "epochs": 2, "batch_size": 4, "shuffle": False}
    if form == "torch":
        settings["optimizer"] = lambda params: torch.optim.SGD(params, **SGD)
    if form == "function":
        settings["train"] = train
        del settings["optimizer"]
    return rs.Simulation(
        data=rs.data.Arrays(X, Y, X, Y),
        partition=rs.partitions.Explicit(SHARES),
        model=rs.models.Custom(net or network()),
        local=rs.Local(**settings | (local or {})),
        rule=rule,
        execution=rs.Execution(form={"torch": "own", "function": "auto"}.get(form, form), block=block),
        rounds=3,
        **{"evaluation": rs.Evaluation(test=0.0)} | fields,  # a plain loop trains on all examples
    )


def train(model, loader, client):
    optimizer = torch.optim.SGD(model.parameters(), **SGD)
    for _ in range(2):
        for x, y in loader:
            optimizer.zero_grad()
            client.loss(model, x, y).backward()
            optimizer.step()


def plain(net, loss, batch=4, keep=(), clip=None):
    """FedAvg on loss(model, x, y, shared model, previous model, all labels of the client)."""
    shared = copy.deepcopy(net).eval()
    previous = [copy.deepcopy(shared) for _ in SHARES]
    for _ in range(3):
        for i, share in enumerate(SHARES):
            shared.load_state_dict({name: previous[i].state_dict()[name] for name in keep}, strict=False)
            model = copy.deepcopy(shared).train()
            optimizer = torch.optim.SGD(model.parameters(), **SGD)
            for index in 2 * torch.tensor(share).split(batch):
                optimizer.zero_grad()
                for some in index.split(1) if clip else [index]:
                    value = loss(model, X[some], Y[some], shared, previous[i], Y[share])
                    if clip:
                        grads = torch.autograd.grad(value, list(model.parameters()), retain_graph=True)
                        norm = torch.cat([grad.flatten() for grad in grads]).norm()
                        value = value * min(1, clip / norm) / len(index)
                    value.backward()
                optimizer.step()
            previous[i] = model.eval()
        for name, mean in shared.state_dict().items():
            pairs = zip(previous, SHARES, strict=True)
            mean.copy_(sum(model.state_dict()[name] * len(share) / len(Y) for model, share in pairs))
    return {name: t for name, t in shared.state_dict().items() if t.is_floating_point() and name not in keep}


def assert_equal(sim, expected):
    found = sim.run(None).model(client="server").state_dict()
    torch.testing.assert_close({name: found[name] for name in expected}, expected, rtol=1e-5, atol=1e-5)


def moon(model, x, y, shared, previous, labels):
    z = model[:-1](x)
    cosines = [F.cosine_similarity(z, other[:-1](x).detach()) for other in (shared, previous)]
    contrast = F.cross_entropy(torch.stack(cosines, 1) / 0.5, torch.zeros_like(y))
    return F.cross_entropy(model[-1](z), y) + 2.0 * contrast


def fedlc(model, x, y, shared, previous, labels):
    return F.cross_entropy(model(x) - 1 / labels.bincount(minlength=3) ** 0.25, y)


@dataclass(frozen=True)
class Working(parts.Rule):
    """Adds the mean of what a client function returns."""

    def round(self, clients, server):
        return server.at(server.x_P + clients.mean(self.work, server.x_P))

    def work(self, cohort, x_P):
        raise NotImplementedError


def working(work) -> Any:
    return type("Given", (Working,), {"work": staticmethod(work)})()


def with_loss(function, *values):
    return working(lambda cohort, x_P: cohort.update(x_P, loss=parts.loss(function, *values)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "loss", "form"),
    [
        *(
            (MOON, moon, form)
            for form in ("loop", "stacked", "inplace", "fused", "auto", "torch", "function")
        ),
        *((rs.rules.FedLC(), fedlc, form) for form in ("loop", "stacked", "fused")),
    ],
)
def test_methods_equal_their_loops(rule, loss, form):
    assert_equal(simulation(rule, form=form), plain(network(), loss))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "form", "local"),
    [
        (rs.rules.MOON(mu=0.0), "loop", {}),
        (rs.rules.MOON(mu=0.0), "stacked", {"optimizer": rs.optimizers.Armijo(lr=1.0)}),
        (rs.rules.FedLC(tau=0.0), "loop", {"optimizer": rs.optimizers.Armijo(lr=1.0)}),
        (rs.rules.FedLC(tau=0.0), "stacked", {}),
    ],
)
def test_methods_reduce_to_fedavg_with_its_dropout(rule, form, local):
    sim = simulation(rule, network(nn.Dropout(0.3)), form, local=local | {"epochs": 1})
    assert_equal(sim, sim.replaced(rule=rs.rules.Averaging()).run(None).model().state_dict())


@pytest.mark.parametrize("form", ["loop", "stacked", "fused", "torch"])
class TestInEachForm:
    @pytest.mark.slow
    def test_frozen_models_have_their_own_running_statistics(self, form):
        net = network(nn.BatchNorm1d(8))
        assert_equal(simulation(MOON, net, form, local={"batch_size": 10}), plain(net, moon, batch=10))

    @pytest.mark.slow
    def test_accumulation(self, form):
        assert_equal(simulation(MOON, form=form, local={"accumulate": 2}), plain(network(), moon, batch=8))

    @pytest.mark.slow
    def test_layers_that_clients_keep(self, form):
        keep = ("0.bias",)
        assert_equal(simulation(MOON, form=form, keep=keep), plain(network(), moon, keep=keep))

    @pytest.mark.slow
    def test_two_passes_and_a_loss_of_the_whole_batch(self, form):
        def twice(net, x, y, *_):
            return F.cross_entropy(net(x), y) + net(2 * x).var(0).mean()

        net = network(nn.BatchNorm1d(8))
        assert_equal(simulation(with_loss(twice), net, form, local={"batch_size": 10}), plain(net, twice, 10))

    @pytest.mark.slow
    def test_a_loss_that_branches(self, form):
        def branching(net, x, y, *_):
            return F.cross_entropy(net(x), y) * (1.0 if y.sum() > 3 else 0.5)

        assert_equal(simulation(with_loss(branching), form=form), plain(network(), branching))

    @pytest.mark.slow
    def test_layers_without_a_gradient_do_not_decay(self, form):
        rule = with_loss(lambda net, x, y: net.loss(net.head(F.pad(x, (0, 2))), y))
        expected = plain(network(), lambda net, x, y, *_: F.cross_entropy(net[-1](F.pad(x, (0, 2))), y))
        assert_equal(simulation(rule, form=form), expected)

    @pytest.mark.slow
    def test_a_frozen_copy_of_rows_that_train_in_place(self, form):
        def through_head(net, x, y, frozen):
            z, out = net.features_and_outputs(x)
            return net.loss(out + frozen.head(z), y)

        def work(cohort, x_P):
            own_CP = x_P.repeat(len(cohort), 1)
            return (
                cohort.train(own_CP, loss=parts.loss(through_head, parts.Frozen(own_CP)), inplace=True) - x_P
            )

        def by_hand(net, x, y, shared, *_):
            return F.cross_entropy(net(x) + shared[-1](net[:-1](x)), y)

        assert_equal(simulation(working(work), form=form), plain(network(), by_hand))

    @pytest.mark.slow
    def test_scaled_parameters(self, form):
        def halved_head(net, x, y):
            factor_P = torch.ones(83)
            factor_P[-27:] = 0.5
            return net.loss(net.scaled(factor_P)(x), y)

        rule = with_loss(halved_head)
        expected = plain(network(), lambda net, x, y, *_: F.cross_entropy(net(x) / 2, y))
        assert_equal(simulation(rule, form=form), expected)


@pytest.mark.slow
def test_clients_are_stacked(monkeypatch):
    monkeypatch.delattr("raysim._clients.backends.client_loop.Loop.rule_gradient")
    net = network(nn.BatchNorm1d(8), nn.Dropout(0.1))
    for rule in (MOON, rs.rules.FedLC(), with_loss(noisy)):
        assert simulation(rule, net, "stacked").run(None).status == "finished"


def test_a_loss_may_write_to_its_batch():
    def doubling(net, x, y, *_):
        return F.cross_entropy(net(x.mul_(2)), y)

    sim = simulation(with_loss(doubling), form="loop", local={"batch_size": None, "shuffle": True})
    assert_equal(sim, plain(network(), doubling, batch=14))


def noisy(net, x, y):
    return net.loss(net(x + torch.randn_like(x)), y) * torch.rand(())


@pytest.mark.slow
def test_random_numbers_depend_on_neither_form_nor_block():
    expected = simulation(with_loss(noisy), form="loop", block=1).run(None).model().state_dict()
    assert_equal(simulation(with_loss(noisy), form="stacked"), expected)


def test_random_numbers_and_dropout_never_repeat():
    seen = []

    def watching(net, x, y):
        seen.append(float(torch.rand(())))
        assert not torch.equal(net(X), net(X))
        return net.loss(net(x), y)

    simulation(with_loss(watching), network(nn.Dropout(0.5)), "loop").run(None)
    assert len(set(seen)) == len(seen) == 66


@pytest.mark.slow
@pytest.mark.parametrize("step", [None, 2])
@pytest.mark.parametrize("form", ["loop", "inplace"])
@pytest.mark.filterwarnings("ignore:.*only asks its clients for gradients")
def test_gradients(form, step):
    def work(cohort, x_P):
        loss = parts.loss(lambda net, x, y, i: i * net.loss(net(x), y), parts.Each(cohort.ids_C))
        found_CP = cohort.gradient(x_P, step, loss=loss)
        torch.testing.assert_close(found_CP, cohort.gradient(x_P, step) * torch.tensor(cohort.ids_C)[:, None])
        return -found_CP

    simulation(working(work), form=form, local={"epochs": 1, "batch_size": step and 4, "shuffle": True}).run(
        None
    )


@pytest.mark.slow
@pytest.mark.parametrize("form", ["loop", "stacked", "torch", "function"])
def test_frozen_passes_take_a_third_of_a_step(form):
    result = simulation(MOON, form=form, devices=rs.Devices(step_seconds=3.0)).run(None)
    last = result.metrics.iloc[-1]
    assert last["sim_seconds"] == pytest.approx(3 * 8 * 5.0)
    assert last["examples_seen"] == 3 * 2 * len(Y)


def mixing(net, x, y, *_):
    return F.cross_entropy(net(x + x.mean(0)), y) * (1.0 if y.sum() > 0 else 0.5)


@pytest.mark.slow
@pytest.mark.parametrize(("rule", "loss"), [(MOON, moon), (with_loss(mixing), mixing)])
def test_dp_sgd_clips_each_example_alone(rule, loss):
    local = {"privacy": rs.privacy.DPSGD(clip=0.5, noise_multiplier=0.0), "batch_size": None, "shuffle": True}
    assert_equal(simulation(rule, local=local), plain(network(), loss, batch=14, clip=0.5))


def test_a_training_function_receives_the_values():
    def calibrating(model, loader, client):
        (margin_K,) = client.received
        optimizer = torch.optim.SGD(model.parameters(), **SGD)
        for x, y in [*loader, *loader]:
            optimizer.zero_grad()
            F.cross_entropy(model(x) - margin_K, y).backward()
            optimizer.step()

    sim = simulation(rs.rules.FedLC(), form="function", local={"train": calibrating})
    assert_equal(sim, plain(network(), fedlc))


def test_a_training_function_cannot_ignore_the_loss():
    with pytest.raises(rs.ConfigError, match=r"client\.loss"):
        simulation(MOON, form="function", local={"train": lambda model, loader: None}).run(None)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "message"),
    [
        (with_loss(lambda net, x, y: net(x)), "a number for each example"),
        (with_loss(lambda net, x, y: x.sum(1)), "has no gradient"),
        (with_loss(mixing, parts.Each(torch.ones(3))), "4 clients"),
        (with_loss(mixing, parts.Frozen(torch.ones(3))), r"a row \[83\]"),
        (with_loss(mixing, [parts.Frozen(torch.ones(83))]), "one by one"),
        (with_loss(lambda net, x, y: x.abs().multinomial(1)), "loss calls torch.multinomial"),
        (working(lambda cohort, x_P: cohort.update(x_P, loss=mixing)), r"must be parts\.loss"),
    ],
)
def test_mistakes_are_named(rule, message):
    with pytest.raises(rs.ConfigError, match=message):
        simulation(rule, form="stacked").run(None)


def test_features_need_a_head():
    net = nn.Sequential(nn.Unflatten(1, (6, 1)), nn.Conv1d(6, 3, 1), nn.Flatten())
    with pytest.raises(rs.ConfigError, match=r"last nn\.Linear"):
        simulation(MOON, net, "loop").run(None)
