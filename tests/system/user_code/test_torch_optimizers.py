"""Optimisers and schedulers of torch as ``Local.optimizer``, against loops by hand."""

import collections
import functools

import pytest
import torch
from torch import nn, optim
from torch.nn import functional as F
from torch.optim import lr_scheduler

import raysim as rs
from tests.support.experiments import same
from tests.system.user_code.schedulers import SCHEDULERS, loop
from tests.system.user_code.usual import assert_close, by_hand, experiment, groups, with_optimizer

OPTIMIZERS = {
    "SGD": lambda model: optim.SGD(model.parameters(), 0.05, momentum=0.9, dampening=0.1),
    "AdamW": lambda model: optim.AdamW(groups(model), 3e-3, weight_decay=0.1, amsgrad=True),
    "RAdam": lambda model: optim.RAdam(groups(model), 1e-2),
    "NAdam": lambda model: optim.NAdam(model.parameters()),
    "RMSprop": lambda model: optim.RMSprop(model.parameters(), 1e-3, eps=1e-4, centered=True),
    "Adadelta": lambda model: optim.Adadelta(model.parameters()),
    "Adafactor": lambda model: optim.Adafactor(model.parameters()),
    "ASGD": lambda model: optim.ASGD(model.parameters()),
    "head alone": lambda model: optim.Adam(model[-1].parameters()),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "keep"), [("SGD", False), ("AdamW", False), *((name, True) for name in OPTIMIZERS)]
)
def test_an_optimiser_takes_the_steps_of_a_loop_by_hand(name, keep):
    sim = experiment(rs.Local(OPTIMIZERS[name], epochs=1, batch_size=64, keep_state=keep))
    assert_close(sim.run(None), by_hand(sim, loop(OPTIMIZERS[name], keep=keep)))


@pytest.mark.slow
@pytest.mark.parametrize(("name", "keep"), [("Sequential", False), *((name, True) for name in SCHEDULERS)])
def test_a_scheduler_follows_each_step(name, keep):
    make, schedule = OPTIMIZERS["AdamW"], SCHEDULERS[name]
    fields = {"keep_state": keep, "restart_scheduler": "unless kept"}
    sim = experiment(rs.Local(make, epochs=2, batch_size=64, scheduler=schedule, **fields))
    assert_close(sim.run(None), by_hand(sim, loop(make, schedule, keep)))


def proximal(model, start):
    return 0.25 * sum((p - s).square().sum() for p, s in zip(model.parameters(), start, strict=True))


@pytest.mark.slow
@pytest.mark.parametrize(
    "make",
    [OPTIMIZERS["RAdam"], lambda model: optim.LBFGS(model.parameters(), 0.1, max_iter=2, history_size=2)],
    ids=["RAdam", "LBFGS"],
)
def test_a_rules_term_is_part_of_the_loss(make):
    sim = experiment(rs.Local(make, epochs=1, batch_size=256), rule=rs.rules.FedProx(mu=0.5), rounds=2)
    assert_close(sim.run(None), by_hand(sim, loop(make, term=proximal)))


class Sharp(optim.SGD):
    """Finds its first gradient, or asks the closure for it. Without a closure it fails after moving the weights."""

    def __init__(self, params, asks=False):
        super().__init__(params, 0.1, momentum=0.5)
        self.asks, self.count = asks, 0

    @torch.no_grad()
    def step(self, closure=None):
        self.count += 1
        if self.asks:
            self.zero_grad()
            closure()
        moves = {p: p.grad / self.count for p in self.param_groups[0]["params"]}
        for p, move in moves.items():
            p.data += move
        closure()
        for p, move in moves.items():
            p.data -= move
        super().step()


def sharply(model, loader, optimizer):
    for x, y in loader:
        closure = torch.enable_grad()(
            lambda x=x, y=y: (model.zero_grad(), F.cross_entropy(model(x), y).backward())
        )
        closure()
        optimizer.step(closure)


@pytest.mark.slow
@pytest.mark.parametrize("asks", [False, True])
def test_an_optimiser_that_insists_on_its_optional_closure_gets_it(asks):
    sim = experiment(rs.Local(functools.partial(Sharp, asks=asks), epochs=1, batch_size=256, keep_state=True))
    made = {}
    train = lambda model, batches, c: sharply(
        model, batches, made.setdefault(c, Sharp(model.parameters(), asks))
    )
    assert_close(sim.run(None), by_hand(sim, train))


class InTwoHalves(optim.SGD):
    def first_step(self):
        super().step()

    def step(self, closure=None):
        raise NotImplementedError("Call first_step")


class ByEpoch:
    def __init__(self, optimizer):
        self.optimizer = optimizer

    def step(self, epoch):
        self.optimizer.param_groups[0]["lr"] = 0.1 / (1 + epoch)


def own_loop(model, loader, optimizer, scheduler, client):
    scheduler.step(client.round)
    for x, y in loader:
        optimizer.zero_grad()
        F.cross_entropy(model(x), y).backward()
        optimizer.first_step()


def test_what_needs_a_loop_of_its_own_is_refused_and_trains_in_one():
    for fields in ({}, {"scheduler": ByEpoch}):
        with pytest.raises(rs.ConfigError, match=r"as Local\.train"):
            experiment(rs.Local(InTwoHalves, steps=1, **fields)).run(None)
    sim = experiment(rs.Local(InTwoHalves, scheduler=ByEpoch, train=own_loop, epochs=1, batch_size=256))
    rounds = collections.Counter()

    def train(model, batches, client):
        with_optimizer(model, batches, optim.SGD(model.parameters(), 0.1 / (1 + rounds[client])))
        rounds[client] += 1

    assert_close(sim.run(None), by_hand(sim, train))


def test_batch_normalisation_is_that_of_torch():
    model = lambda: nn.Sequential(nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.Flatten(), nn.Linear(144, 10))
    sim = experiment(rs.Local(OPTIMIZERS["SGD"], epochs=1, batch_size=64), model=model)
    assert_close(sim.run(None), by_hand(sim, loop(OPTIMIZERS["SGD"])))


YAML = """
data: Digits
partition: {name: IID, clients: 3}
model: {name: MLP, hidden: [8]}
local:
  optimizer: {name: torch.optim:AdamW, lr: 1e-3, betas: [0.8, 0.9]}
  scheduler: {name: torch.optim.lr_scheduler:StepLR, step_size: 2, gamma: 0.5}
  steps: 5
  batch_size: 16
rounds: 2
"""


@pytest.mark.slow
def test_a_file_names_classes_of_torch_and_their_arguments_are_fields(tmp_path):
    sim = rs.Simulation.from_yaml(YAML, ["local.optimizer.lr=0.02"])
    optimizer = lambda model: optim.AdamW(model.parameters(), 0.02, (0.8, 0.9))
    scheduler = functools.partial(lr_scheduler.StepLR, step_size=2, gamma=0.5)
    in_python = sim.replaced(local=rs.Local(optimizer, steps=5, batch_size=16, scheduler=scheduler))
    assert same(sim.run(tmp_path / "run"), in_python.run(None))
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    assert same(rs.resume(tmp_path / "run", overrides=["rounds=3"]), sim.replaced(rounds=3).run(None))


@pytest.mark.slow
def test_a_sweep_varies_the_arguments():
    sim = rs.Simulation.from_yaml(YAML)
    found = rs.tuning.sweep(
        sim, {"local.optimizer.lr": [1e-5, 0.03], "local.scheduler.gamma": [1.0]}, folder=None
    )
    assert found.best().local.optimizer.lr == 0.03
    assert found.table()["loss"].min() == pytest.approx(found.best().run(None).metrics["loss"].iloc[-1])


@pytest.mark.slow
@pytest.mark.parametrize("keep", [False, True])
def test_a_schedule_of_raysim_may_be_the_step_size(keep):
    lr, fields = rs.optimizers.Cosine(0.1, rounds=3), {"epochs": 1, "batch_size": 64, "keep_state": keep}
    own = experiment(rs.Local(functools.partial(optim.SGD, lr=lr, momentum=0.9), **fields))
    usual = experiment(rs.Local(rs.optimizers.SGD(lr, momentum=0.9), **fields))
    torch.testing.assert_close(own.run(None).x_P, usual.run(None).x_P, rtol=0, atol=1e-5)


def test_a_function_may_take_the_parameters_and_the_client():
    def scheduler(optimizer, client):
        return lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=client.steps)

    local = rs.Local(lambda params: optim.SGD(params, 0.1), epochs=2, batch_size=32, scheduler=scheduler)
    assert experiment(local).run(None).metrics["accuracy"].iloc[-1] > 0.6


OTHER = nn.Linear(2, 2)


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"optimizer": optim.SGD(OTHER.parameters(), 0.1)}, "every client has its own"),
        ({"optimizer": lambda model: optim.SGD(OTHER.parameters(), 0.1)}, "none of the parameters"),
        ({"optimizer": lambda model: None}, "must return one optimizer of torch"),
        ({"optimizer": lambda p: optim.Adam(p)}, "if it calls them params"),
        ({"optimizer": lambda: None}, r"is called with \(model\)"),
        ({"optimizer": functools.partial(optim.Adam, lrr=1)}, "lrr"),
        ({"optimizer": functools.partial(optim.Adam, lr=-1.0)}, "greater than 0"),
        ({"optimizer": functools.partial(optim.Adam, eps=-1.0)}, "Invalid epsilon"),
        ({"optimizer": optim.Adam, "scheduler": lr_scheduler.StepLR}, "without step_size"),
        ({"optimizer": optim.Adam, "scheduler": lr_scheduler.ReduceLROnPlateau}, "a validation loss"),
        ({"optimizer": rs.optimizers.Adam(0.1), "scheduler": SCHEDULERS["Lambda"]}, "not a torch optimiser"),
        ({"optimizer": optim.Adam, "objective": rs.objectives.Adversarial(0.1)}, "Local.objective"),
        ({}, "needs an optimizer"),
    ],
)
def test_mistakes_are_explained(fields, words):
    with pytest.raises(rs.ConfigError, match=words):
        experiment(rs.Local(steps=1, **fields)).run(None)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ("rule={name: Averaging, server: {name: torch.optim:Adam}}", "only clients can use"),
        ("local.scheduler=StepLR", "import path of a class of torch.optim.lr_scheduler"),
        ("local.optimizer={name: torch.nn:Linear}", "a class of torch.optim"),
        ("local.optimizer.beta=1", "Did you mean 'betas'"),
    ],
)
def test_mistakes_in_a_file_are_explained(change, words):
    with pytest.raises(rs.ConfigError, match=words):
        rs.Simulation.from_yaml(YAML, [change]).run(None)


def test_a_fast_backend_refuses_settings_that_only_torch_has():
    with pytest.raises(rs.ConfigError, match="one client after the other"):
        rs.Simulation.from_yaml(YAML, ["execution.form=stacked", "local.optimizer.amsgrad=true"]).run(None)


@pytest.mark.slow
def test_the_usual_recipe_applies_to_a_torch_optimiser():
    lr = rs.schedules.WarmUp(steps=4, then=rs.schedules.Cosine(0.01, steps=30))
    fields = {"epochs": 1, "batch_size": 16, "accumulate": 3, "clip_norm": 0.3, "keep_state": True}
    own = experiment(rs.Local(functools.partial(optim.AdamW, lr=lr, weight_decay=0.1), **fields))
    usual = experiment(rs.Local(rs.optimizers.AdamW(lr, weight_decay=0.1), **fields))
    torch.testing.assert_close(own.run(None).x_P, usual.run(None).x_P, rtol=0, atol=1e-5)
