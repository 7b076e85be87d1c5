"""Unchanged optimisers of torch train by raysim's, and their schedulers as lists of rates: against torch itself."""

import functools
import itertools

import pytest
import torch
from torch import nn, optim
from torch.nn import functional as F
from torch.optim import lr_scheduler

import raysim as rs
from raysim._coordinator.prepare import prepare
from tests.support.experiments import same
from tests.support.invariants import assert_same_everywhere
from tests.system.user_code.schedulers import LONG, SCHEDULERS, SHORT, loop
from tests.system.user_code.usual import assert_close, batches, by_hand, experiment, groups, net
from tuning.vectorised.population import Population

partial = functools.partial
OWN = rs.Execution(backend="own")
MOMENTUM = partial(optim.SGD, lr=0.05, momentum=0.9)


def two_rates(model):
    body = [p for layer in model[:-1] for p in layer.parameters()]
    return optim.SGD([{"params": body, "lr": 0.01}, {"params": model[-1].parameters()}], 0.1, momentum=0.5)


def freezing(model):
    model[1].requires_grad_(False)
    return optim.SGD(model.parameters(), 0.1)


def hooked(model):
    optimizer = optim.SGD(model.parameters(), 0.1)
    optimizer.register_step_post_hook(lambda *_: model[-1].bias.data.zero_())
    return optimizer


FAST = {
    "nesterov": lambda model: optim.SGD(model.parameters(), 0.05, 0.9, weight_decay=0.01, nesterov=True),
    "Adam": lambda model: optim.Adam(model.parameters(), 3e-3, (0.8, 0.9), 1e-5, weight_decay=0.1),
    "biases without decay": lambda model: optim.AdamW(groups(model), 3e-3, eps=1e-5, weight_decay=0.5),
    "Adagrad": lambda model: optim.Adagrad(model.parameters(), 0.05, initial_accumulator_value=0.1),
    "two rates": two_rates,
    "head alone": lambda model: optim.SGD(model[-1].parameters(), 0.1, weight_decay=0.1),
}
SLOW = {
    "amsgrad": lambda model: optim.Adam(model.parameters(), eps=1e-5, amsgrad=True),
    "maximize": lambda model: optim.SGD(model.parameters(), 1e-3, maximize=True),
    "lr_decay": lambda model: optim.Adagrad(model.parameters(), lr_decay=0.1, eps=1e-4),
    "subclass": lambda model: type("Mine", (optim.SGD,), {})(model.parameters(), 0.1),
    "freezing": freezing,
    "hook": hooked,
}


def is_fast(sim):
    return prepare(sim).backend != "own"


def assert_as_torch(sim):
    assert is_fast(sim)
    fast, slow = sim.run(None), sim.replaced(execution=OWN).run(None)
    torch.testing.assert_close(fast.x_P, slow.x_P, rtol=0, atol=1e-5)
    assert list(fast.metrics) == list(slow.metrics)


@pytest.mark.parametrize("name", FAST | SLOW)
def test_an_optimiser_takes_the_steps_of_a_plain_loop(name):
    make = (FAST | SLOW)[name]
    sim = experiment(rs.Local(make, epochs=1, batch_size=128), rounds=2)
    assert is_fast(sim) == (name in FAST)
    assert_close(sim.run(None), by_hand(sim, loop(make)))


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["loop", "stacked", "fused"])
@pytest.mark.parametrize(
    ("name", "schedule"), [("biases without decay", "Sequential"), ("two rates", "Lambda")]
)
def test_unequal_clients_keep_optimiser_and_scheduler(name, schedule, backend):
    local = rs.Local(FAST[name], epochs=1, batch_size=64, scheduler=SCHEDULERS[schedule], keep_state=True)
    sim = experiment(local, execution=rs.Execution(backend))
    assert prepare(sim).backend == backend
    assert_close(sim.run(None), by_hand(sim, loop(FAST[name], SCHEDULERS[schedule], keep=True)))


LISTS = {name: each for name, each in (LONG | SHORT).items() if "cycle" not in name} | {
    "cycle": lambda o, client: lr_scheduler.OneCycleLR(o, 0.1, client.steps + 1, cycle_momentum=False)
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("local", "fields"),
    [
        ({"steps": 2}, {"cohort": 2}),
        ({"steps": 2, "keep_state": True}, {"cohort": 2}),
        ({"steps": 2}, {"rule": rs.rules.DiLoCo()}),
        ({"steps": 2}, {"rule": rs.rules.FedBuff(buffer=2)}),
        ({"epochs": 1, "restart_scheduler": "unless kept"}, {}),
        ({"epochs": 1}, {"rule": rs.rules.Ditto(lam=0.1)}),
    ],
    ids=["sampled", "kept", "lasting", "asynchronous", "restarted", "two models"],
)
@pytest.mark.parametrize("name", LISTS)
def test_a_list_of_rates_restarts_and_goes_on_as_its_scheduler(name, local, fields):
    sim = experiment(rs.Local(MOMENTUM, scheduler=LISTS[name], batch_size=256, **local), **fields)
    if name == "cycle" and "keep_state" in local:
        with pytest.raises(rs.ConfigError, match="cannot take another step"):
            sim.run(None)
    else:
        assert_as_torch(sim)


class ByGradient(lr_scheduler.LRScheduler):
    def get_lr(self):
        gradient = self.optimizer.param_groups[0]["params"][0].grad
        return [0.1 if gradient is None else 0.1 / (1 + float(gradient.norm()))]


@pytest.mark.parametrize(
    "scheduler",
    [
        SCHEDULERS["OneCycle"],
        ByGradient,
        lambda o, client: lr_scheduler.LambdaLR(o, lambda step: 0.5**client.round),
    ],
    ids=["cycles momentum", "reads gradients", "reads the round"],
)
def test_other_schedulers_stay_with_torch(scheduler):
    assert not is_fast(experiment(rs.Local(MOMENTUM, scheduler=scheduler, steps=2)))


class Branching(nn.Module):
    def __init__(self, below):
        super().__init__()
        self.below, self.first, self.second = below, nn.Linear(64, 10), nn.Linear(64, 10)

    def forward(self, x):
        out = self.first(x.flatten(1))
        return out + self.second(x.flatten(1)) if len(x) < self.below else out


def frozen():
    model = net()
    model[1].requires_grad_(False)
    return model


def normalised():
    return nn.Sequential(nn.Conv2d(1, 4, 3), nn.BatchNorm2d(4), nn.Flatten(), nn.Linear(144, 10))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::raysim.PerformanceWarning")
@pytest.mark.parametrize("name", ["nesterov", "Adam"])
@pytest.mark.parametrize("model", [frozen, normalised, lambda: Branching(0), lambda: Branching(64)])
def test_layers_that_are_frozen_normalised_or_unused(model, name):
    sim = experiment(rs.Local(FAST[name], epochs=2, batch_size=64), model=model, rounds=2)
    assert is_fast(sim) or model not in (frozen, normalised)
    assert_close(sim.run(None), by_hand(sim, loop(FAST[name])))


def test_the_audit_finds_a_step_that_is_not_torchs(monkeypatch):
    step = optim.Adagrad.step
    monkeypatch.setattr(optim.Adagrad, "step", lambda self, closure=None: (step(self, closure), step(self)))
    sim = experiment(rs.Local(FAST["Adagrad"], epochs=1, batch_size=256), rounds=1)
    with pytest.warns(rs.PerformanceWarning, match="does not take the steps"):
        result = sim.run(None)
    assert_close(result, by_hand(sim, loop(FAST["Adagrad"])))


def test_the_audit_finds_rates_that_are_no_list():
    made = itertools.count(1)
    scheduler = lambda o: lr_scheduler.ConstantLR(o, 1 / next(made))
    with pytest.warns(rs.PerformanceWarning, match="does not take the steps"):
        experiment(rs.Local(MOMENTUM, scheduler=scheduler, steps=2), rounds=1).run(None)


def test_a_kept_scheduler_need_not_last_for_rounds_that_clients_miss():
    cycle = lambda o: lr_scheduler.OneCycleLR(o, 0.1, total_steps=10, cycle_momentum=False)
    local = rs.Local(MOMENTUM, scheduler=cycle, steps=2, batch_size=8, keep_state=True)
    assert_as_torch(experiment(local, cohort=1, rounds=8, selection=rs.selection.RoundRobin()))


@pytest.mark.slow
def test_groups_that_part_in_a_later_round_restart_the_run_with_torch():
    make = FAST["biases without decay"]
    late = lambda o: lr_scheduler.LambdaLR(o, [lambda step: 1, lambda step: 1 if step < 5 else 0.5])
    sim = experiment(rs.Local(make, scheduler=late, steps=2, batch_size=8), rounds=4)
    with pytest.warns(rs.PerformanceWarning):
        result = sim.run(None)
    torch.testing.assert_close(result.x_P, sim.replaced(execution=OWN).run(None).x_P)


@pytest.mark.slow
def test_a_run_that_torch_began_goes_on_with_torch(tmp_path, monkeypatch):
    sim = experiment(KEPT, model=lambda: nn.Sequential(nn.Dropout(), net()))
    with monkeypatch.context() as earlier:  # a release without equivalents
        earlier.setattr("raysim._coordinator.prepare.translate", lambda *_: None)
        sim.replaced(rounds=2).run(tmp_path)
        expected = sim.run(None)
    assert same(rs.resume(tmp_path, sim), expected)


KEPT = rs.Local(
    FAST["biases without decay"], scheduler=LONG["stages"], steps=2, batch_size=8, keep_state=True
)


@pytest.mark.slow
def test_bits_are_the_same_on_any_hosts(tmp_path):
    assert_same_everywhere(experiment(KEPT, cohort=3, rounds=6), tmp_path)


@pytest.mark.slow
def test_bits_are_the_same_on_actors(ray_session):
    sim = experiment(KEPT, cohort=3)
    assert same(sim.replaced({"placement.actors": 2}).run(None), sim.run(None))


@pytest.mark.slow
def test_the_trials_of_a_sweep_train_together():
    local = rs.Local(MOMENTUM, scheduler=LONG["stages"], epochs=1, batch_size=64)
    sim = experiment(local, rule=rs.rules.Scaffold())
    trials = [sim.replaced({"local.optimizer.lr": lr}) for lr in (0.01, 0.03)]
    for trial, result in zip(trials, Population(trials).run(), strict=True):
        torch.testing.assert_close(result.x_P, trial.replaced(execution=OWN).run(None).x_P, rtol=0, atol=1e-5)


@pytest.mark.parametrize("backend", ["auto", "own"])
@pytest.mark.parametrize("way", ["raysim", "class", "function", "nesterov"])
def test_scaffold_with_momentum_keeps_weighted_means_of_gradients(way, backend):
    """The plain loop averages the gradients themselves, with the weights that a unit gradient's step shows."""
    make = partial(MOMENTUM, nesterov=way == "nesterov")
    schedule = None if way == "raysim" else partial(lr_scheduler.ExponentialLR, gamma=0.7)
    given = {"raysim": rs.optimizers.SGD(0.05, 0.9), "function": lambda model: make(model.parameters())}
    fields = {"scheduler": schedule, "restart_scheduler": "unless kept", "epochs": 1, "batch_size": 128}
    local = rs.Local(given.get(way, make), **fields)
    sim = experiment(local, rule=rs.rules.Scaffold(), execution=rs.Execution(backend))
    data, shards = sim.load()
    x, y, model = torch.as_tensor(data.x_train), torch.as_tensor(data.y_train), sim.initial_model()
    x_P = nn.utils.parameters_to_vector(model.parameters()).detach()
    own_NP = torch.zeros(shards.number, len(x_P))
    for round in range(sim.rounds):
        c_P, ends = own_NP.mean(0), []
        for i in range(shards.number):
            mine = slice(*shards.start_N[i : i + 2])
            y_P, total_P, weight = x_P.clone(), torch.zeros_like(x_P), torch.zeros(())
            optimizer = make([y_P, total_P, weight])
            scheduler = schedule and schedule(optimizer)
            for x_B, y_B in batches(sim, x[mine], y[mine], i, round):
                nn.utils.vector_to_parameters(y_P, model.parameters())
                gradients = torch.autograd.grad(F.cross_entropy(model(x_B), y_B), list(model.parameters()))
                total_P.grad, weight.grad = nn.utils.parameters_to_vector(gradients), torch.ones(())
                y_P.grad = total_P.grad - own_NP[i] + c_P
                optimizer.step()
                if scheduler:
                    scheduler.step()
            own_NP[i] = total_P / weight
            ends.append(y_P)
        x_P = torch.stack(ends).mean(0)
    torch.testing.assert_close(sim.run(None).x_P, x_P, rtol=0, atol=1e-5)


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"optimizer": MOMENTUM, "keep_state": True}, "starts at zero"),
        ({"optimizer": FAST["Adam"]}, "starts at zero"),
        ({"optimizer": SLOW["hook"]}, "starts at zero"),
        ({"optimizer": two_rates}, "one rate"),
        ({"optimizer": MOMENTUM, "scheduler": SCHEDULERS["OneCycle"]}, "cycle_momentum=False"),
    ],
)
def test_scaffold_refuses_steps_that_hide_the_gradients(fields, words):
    with pytest.raises(rs.ConfigError, match=words):
        experiment(rs.Local(steps=2, **fields), rule=rs.rules.Scaffold()).run(None)
