"""Users' parts that draw from the global generators of torch, NumPy and Python."""

import dataclasses
import random

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional as F

import raysim as rs
from raysim._clients.hardware import global_random_generators
from raysim._core.interfaces import Aggregator, Optimizer, Partition
from raysim._core.plugin import Rate
from raysim._exchange.channel.transform_base_classes import Attack, Privacy
from raysim._exchange.clock.base_classes import Distribution
from raysim._exchange.rule import Rule
from raysim.data.augmentations import Augmentation
from raysim.parts import Probe
from tests.support.experiments import same
from tests.system.field_effects.places import ARRAYS, experiment
from tests.tuning.stacks import (
    as_stack,
    stack_refused,
)

LEGACY = np.random


def noise():
    return 0.01 * (float(torch.rand(())) + LEGACY.rand() + random.random())


@dataclasses.dataclass(frozen=True)
class Noisy(Optimizer):
    lr: Rate

    def update(self, x_CP, grad_CP, state, lr):
        x_CP.sub_(lr * (grad_CP + noise()))


class Blurred(Privacy):
    def apply(self, rows_CP, sender):
        return rows_CP + noise(), None


@dataclasses.dataclass(frozen=True)
class Lying(Attack):
    hostile: float = 0.3

    def lie(self, rows_HP, key_H, known):
        return rows_HP + noise()


class Shaken(Aggregator):
    def combine(self, rows_CP, key, before_P):
        return rows_CP.mean(0) + noise()


class Restless(Rule):
    def round(self, clients, server):
        twice = [clients.mean(lambda cohort, x_P: cohort.update(x_P) + noise(), server.x_P) for _ in range(2)]
        assert not torch.equal(*twice), "each exchange has its own numbers"
        return server.at(server.x_P + twice[0] + noise())


class Grainy(Augmentation):
    def changed(self, x, key_C, levels):
        return x + noise()


class Guessing(Probe):
    def measure(self, clients, rule, server):
        return {"guess": noise()}


def unsteady(out, y):
    return F.cross_entropy(out + 0.1 * torch.randn_like(out), y, reduction="none")


NOISY = rs.Local(Noisy(0.1), steps=1, batch_size=4)
PARTS = {
    "optimiser": {"local": NOISY},
    "asynchronous": {"local": NOISY, "rule": rs.rules.AsyncDownpour()},
    "tuned": {"local": NOISY, "evaluation": rs.Evaluation(test=0.2, models=("tuned",))},
    "server optimiser": {"rule": rs.rules.Averaging(server=Noisy(1.0))},
    "privacy": {"uplink": (Blurred(),)},
    "attack": {"uplink": (Lying(),)},
    "aggregator": {"rule": rs.rules.Robust(Shaken())},
    "rule": {"rule": Restless()},
    "augmentation": {"data": rs.data.Arrays(**ARRAYS, augment=(Grainy(),))},
    "probe": {"probes": (Guessing(),)},
}


def of(name, **more):
    return experiment(**PARTS[name] | {"execution": rs.Execution(block=2)} | more)


@pytest.mark.slow
@pytest.mark.parametrize("name", PARTS)
def test_runs_repeat_also_with_a_record(name):
    first = of(name).run(None)
    noise()
    second = of(name, record="clients").run(None)
    assert torch.equal(first.x_P, second.x_P)
    assert first.metrics.drop(columns="seconds").equals(second.metrics.drop(columns="seconds"))


def test_a_loss_that_draws_is_refused():
    with pytest.raises(rs.ConfigError, match="unsteady"):
        experiment(loss=unsteady).run(None)


def test_the_programs_own_numbers_go_on_as_without_the_run():
    before = global_random_generators.state()
    of("rule").run(None)
    assert global_random_generators.state() == before


@pytest.mark.slow
def test_a_run_resumes_with_the_same_numbers(tmp_path):
    def interrupt(event):
        if isinstance(event, rs.events.RoundDone) and event.round == 1:
            raise InterruptedError

    simulation = of("rule", local=NOISY)
    with pytest.raises(InterruptedError):
        simulation.run(tmp_path / "run", on_event=interrupt)
    assert same(rs.resume(tmp_path / "run", simulation=simulation), simulation.run(None))


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
def test_actors_draw_the_same_numbers():
    simulation = of("rule", local=NOISY, uplink=(Blurred(),))
    on_actors = simulation.replaced({"placement.actors": 2, "placement.cpus_per_actor": 0.5})
    assert torch.equal(on_actors.run(None).x_P, simulation.run(None).x_P)


def test_blocks_rounds_and_seeds_have_numbers_of_their_own():
    drawn = []

    class Drawing(Rule):
        def round(self, clients, server):
            clients.run(lambda cohort: drawn.append(noise()))
            return server

    for seed in (0, 1):
        experiment(Drawing(), seed=seed, execution=rs.Execution(block=2)).run(None)
    assert len(set(drawn)) == len(drawn) == 2 * 3 * 3


def test_such_trials_do_not_train_as_one_stack():
    trials = [of("server optimiser").replaced({"local.optimizer.lr": lr}) for lr in (0.1, 0.2)]
    with stack_refused("global random generator"):
        as_stack(trials)


class Dealt(Partition):
    def split(self, data, seed):
        return np.array_split(LEGACY.permutation(len(data.y_train)), 4)


class Lucky(Distribution):
    def draw(self, key_C, ids_C):
        return 1 + LEGACY.rand(len(ids_C))


def test_jitter_of_an_asynchronous_rule_is_the_same_after_resuming(tmp_path):
    simulation = experiment(rs.rules.FedBuff(2), devices=rs.Devices(jitter=Lucky()), rounds=8)
    simulation.replaced(rounds=2).run(tmp_path)
    resumed, whole = rs.resume(tmp_path, simulation), simulation.run(None)
    assert resumed.metrics["sim_seconds"].iloc[-1] == whole.metrics["sim_seconds"].iloc[-1]


def shuffled(seed=None):
    if seed is not None:
        LEGACY.seed(seed)
    return ARRAYS | {"y_train": LEGACY.permutation(ARRAYS["y_train"])}


def network():
    layer = nn.Linear(16, 3)
    nn.init.constant_(layer.bias, noise())
    return nn.Sequential(nn.Flatten(), layer)


DRAWN_BEFORE_ROUNDS = {
    "partition": ({"partition": Dealt()}, lambda sim: sim.split(sim.data.load())[0].tolist()),
    "model": ({"model": network}, lambda sim: sim.initial_model()[1].bias.tolist()),
    "devices": (
        {"devices": rs.Devices(step_seconds=1.0, speed=Lucky())},
        lambda sim: sim.run(None).metrics["sim_seconds"].tolist(),
    ),
}


@pytest.mark.parametrize("part", DRAWN_BEFORE_ROUNDS)
def test_draws_before_the_rounds_follow_the_seed(part):
    given, drawn = DRAWN_BEFORE_ROUNDS[part]
    simulation = experiment(rounds=1, execution=rs.Execution(), **given)
    before = global_random_generators.state()
    first = drawn(simulation)
    assert global_random_generators.state() == before
    noise()
    assert drawn(simulation) == first != drawn(simulation.replaced(seed=7))


def test_a_run_with_such_draws_resumes(tmp_path):
    given = {field: value for each, _ in DRAWN_BEFORE_ROUNDS.values() for field, value in each.items()}
    make = lambda rounds: experiment(rounds=rounds, execution=rs.Execution(), **given)
    make(1).run(tmp_path)
    noise()
    assert same(rs.resume(tmp_path, make(2)), make(2).run(None))


def test_data_that_seed_the_generator_themselves_get_none():
    simulation = experiment(data=lambda: shuffled(seed=1), rounds=1)
    assert same(simulation.run(None), simulation.run(None))
