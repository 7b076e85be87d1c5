"""A torch scheduler that is longer than a round goes on through the rounds, and a shorter one begins anew."""

import collections
import functools

import pytest
import torch
from torch import optim
from torch.optim import lr_scheduler

import raysim as rs
from tests.support.experiments import same
from tests.system.user_code.schedulers import LONG, ROUNDS, SHORT, STEPS
from tests.system.user_code.usual import experiment, with_optimizer

pytestmark = pytest.mark.slow

SEEN = collections.defaultdict(set)


class Watched(optim.SGD):
    def __init__(self, params, client):
        super().__init__(params, 0.1, momentum=0.5)
        self.client = client

    def step(self):
        [group] = self.param_groups
        SEEN[self.client.round].add((group["lr"], group["momentum"]))
        super().step()


def two_steps(model, loader, optimizer, scheduler):
    with_optimizer(model, [next(iter(loader))] * STEPS, optimizer, scheduler)


def in_pytorch(schedule, steps):
    optimizer = optim.SGD([torch.zeros(1)], 0.1, momentum=0.5)
    scheduler, [group], values = schedule(optimizer), optimizer.param_groups, []
    for _ in range(steps):
        values.append((group["lr"], group["momentum"]))
        optimizer.step()
        scheduler.step()
    return [set(values[k : k + STEPS]) for k in range(0, steps, STEPS)]


def scheduled(schedule, local=None, **fields):
    local = rs.Local(Watched, scheduler=schedule, steps=STEPS, batch_size=8, **local or {})
    return experiment(local, rounds=ROUNDS, **fields)


def in_raysim(*arguments, **fields):
    SEEN.clear()
    scheduled(*arguments, **fields).run(None)
    return [SEEN[round] for round in range(ROUNDS)]


@pytest.mark.parametrize("train", [None, two_steps])
@pytest.mark.parametrize("name", LONG | SHORT)
def test_each_round_has_the_rates_of_a_plain_loop(name, train):
    if name in LONG:  # raysim's own loop also counts the rounds that a client has missed
        found = in_raysim(LONG[name], {"train": train}, cohort=None if train else 2)
        assert found == in_pytorch(LONG[name], STEPS * ROUNDS)
    else:
        assert in_raysim(SHORT[name], {"train": train}) == in_pytorch(SHORT[name], STEPS) * ROUNDS


def test_a_short_scheduler_restarts_also_on_workers_that_keep_their_optimiser():
    fields = {"partition": rs.partitions.Shared(2)}
    assert scheduled(SHORT["cycle"], **fields).local.keep_state
    assert in_raysim(SHORT["cycle"], **fields) == in_pytorch(SHORT["cycle"], STEPS) * ROUNDS
    assert in_raysim(LONG["warm-up"], **fields) == in_pytorch(LONG["warm-up"], STEPS * ROUNDS)


@pytest.mark.parametrize("train", [None, two_steps])
def test_a_resumed_run_finds_its_place_in_the_schedule(train, tmp_path):
    sgd = functools.partial(optim.SGD, lr=0.1)
    sim = experiment(rs.Local(sgd, scheduler=LONG["stages"], train=train, steps=STEPS, batch_size=8))
    sim.replaced(rounds=2).run(tmp_path)
    assert same(rs.resume(tmp_path, sim), sim.run(None))


def test_a_scheduler_that_runs_out_is_refused_and_can_restart():
    cycle = lambda o: lr_scheduler.OneCycleLR(o, 0.1, total_steps=5)
    with pytest.raises(rs.ConfigError, match="restart_scheduler='unless kept'"):
        in_raysim(cycle)
    cure = {"keep_state": False, "restart_scheduler": "unless kept"}
    assert in_raysim(cycle, cure) == in_pytorch(cycle, STEPS) * ROUNDS
