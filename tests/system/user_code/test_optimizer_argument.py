"""A training function gets an optimiser for each client's model, and a run in which no parameter moves says so."""

import functools

import pytest
import torch
from torch import nn

import raysim as rs
from tests.system.user_code.usual import assert_close, by_hand, experiment, sgd, with_optimizer

ADAM = functools.partial(torch.optim.Adam, lr=0.01)
DECAY = functools.partial(torch.optim.lr_scheduler.ExponentialLR, gamma=0.9)
WORK = {"epochs": 1, "batch_size": 256}


@pytest.mark.slow
@pytest.mark.parametrize("keep_state", [False, True])
def test_optimizer_and_scheduler_are_those_of_a_plain_loop(keep_state):
    momentum, made = functools.partial(torch.optim.SGD, lr=0.1, momentum=0.9), {}

    def train(model, batches, client):
        if client not in made or not keep_state:
            optimizer = momentum(model.parameters())
            made[client] = optimizer, DECAY(optimizer)
        with_optimizer(model, batches, *made[client])

    fields = WORK | {"keep_state": keep_state, "restart_scheduler": "unless kept"}
    sim = experiment(rs.Local(momentum, scheduler=DECAY, train=with_optimizer, **fields))
    assert_close(sim.run(None), by_hand(sim, train))


def test_any_order_and_a_step_size_that_is_replaced():
    turned = lambda net, opt, data: with_optimizer(net, data, opt)
    sim = experiment(rs.Local(functools.partial(torch.optim.SGD, lr=9.0), train=turned, **WORK), rounds=1)
    found = sim.replaced({"local.optimizer.lr": 0.1}).run(None)
    assert torch.equal(found.x_P, sim.replaced(local=rs.Local(train=sgd, **WORK)).run(None).x_P)


def test_a_parameter_that_the_user_sets_stays_a_field():
    def train(model, loader, optimizer):
        return with_optimizer(model, loader, getattr(torch.optim, optimizer)(model.parameters()))

    local = rs.Local(train=functools.partial(train, optimizer="Adam"), **WORK)
    assert experiment(local, rounds=1).run(None).status == "finished"


def with_both(model, loader, optimizer, scheduler):
    with_optimizer(model, loader, optimizer, scheduler)


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"train": with_optimizer}, r"Local\(optimizer=functools.partial\(torch.optim.SGD"),
        ({"train": with_optimizer, "optimizer": rs.optimizers.SGD(0.1)}, "a class of torch"),
        ({"train": with_both, "optimizer": ADAM}, "Give Local.scheduler"),
        ({"train": sgd, "optimizer": ADAM}, "a parameter optimizer"),
        (
            {"train": lambda model, loader, optim: 0, "optimizer": ADAM, "scheduler": DECAY},
            "a parameter scheduler",
        ),
    ],
)
def test_what_does_not_fit_names_the_cure(fields, words):
    with pytest.raises(rs.ConfigError, match=words):
        rs.Local(**fields)


def test_a_rule_that_counts_steps_is_refused():
    local = rs.Local(functools.partial(torch.optim.SGD, lr=0.1), train=with_optimizer, **WORK)
    with pytest.raises(rs.ConfigError, match=r"without Local\.train"):
        experiment(local, rule=rs.rules.Scaffold()).run(None)


def normalising():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 10), nn.BatchNorm1d(10))


class FlowerClient:
    """Its optimiser holds the parameters of another network."""

    def __init__(self, model, loader):
        self.model, self.loader = model, loader

    def fit(self, parameters, config):
        with_optimizer(self.model, self.loader, ADAM(normalising().parameters()))
        return [t.numpy() for t in self.model.state_dict().values()], len(self.loader.dataset), {}


IDLE = {
    "partial": {"train": functools.partial(with_optimizer, optimizer=ADAM(normalising().parameters()))},
    "Flower": {"train": lambda model, loader: rs.flower.fit(FlowerClient(model, loader), model)},
    "step size": {"optimizer": lambda model: torch.optim.SGD(model.parameters(), 0.0)},
    "kept scheduler": {
        "optimizer": ADAM,
        "scheduler": lambda optimizer: torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: 0),
        "keep_state": True,
    },
}


@pytest.mark.slow
@pytest.mark.parametrize("way", IDLE)
def test_running_statistics_do_not_count_as_training(way):
    with pytest.warns(UserWarning, match="no parameter has moved"):
        experiment(rs.Local(**IDLE[way], epochs=1), model=normalising).run(None)


def test_a_warm_up_from_zero_is_no_mistake():
    warm_up = lambda optimizer: torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: step / 10)
    sim = experiment(rs.Local(ADAM, scheduler=warm_up, keep_state=True, steps=1))
    assert sim.run(None).metrics["loss"].nunique() == 3
