"""Experiments and fleets for the laws in ``raysim/_coordinator/invariants``, and laws that need stored results."""

import itertools

import numpy as np
import pytest
import ray
import torch

import raysim as rs
from raysim._actors.actor_pool import ActorPool
from raysim._actors.ray_worker_group import RayWorkerGroup
from raysim._actors.transport import wrap_for_ray
from raysim._clients.datasets.evaluation_sets import CLIENTS_TEST
from raysim._clients.worker import ClientWorker
from raysim._coordinator.invariants.run_without_evaluation import run_all_rounds, run_with_interruptions
from raysim._coordinator.prepare import prepare
from raysim._coordinator.worker_group import LocalWorkerGroup
from raysim._core.placement import Placement
from raysim._experiment import config
from tests.support.experiments import digits, needs_of
from tests.support.workers import Hosts


def local_for(rule, full=False):
    """Local training that the rule accepts: momentum that clients keep where it may, mini-batches of ragged clients."""
    size, sgd = None if full else 8, rs.optimizers.SGD
    if rule.local_needs:
        return config.build(
            rs.Local, {"optimizer": {"name": "SGD", "lr": 0.1}, "batch_size": size, **rule.local_needs}, ""
        )
    if full:
        return rs.Local(optimizer=sgd(lr=0.1), steps=3, batch_size=size)
    kept = rs.Local(optimizer=sgd(lr=0.05, momentum=0.9), epochs=1, batch_size=8, keep_state=True)
    try:
        rule.fit(13, 13, kept)
    except rs.ConfigError:
        return rs.Local(optimizer=sgd(lr=0.1), epochs=1, batch_size=8)
    return kept


def ragged(rule, local, **changes):
    """Clients of different sizes and numbers of steps; a third of them a round, where the rule allows that."""
    fields = {
        "partition": rs.partitions.Dirichlet(clients=13, alpha=0.5),
        "cohort": None if rule.everyone else 5,
        "local": local,
        "rule": rule,
        "rounds": 5,
    }
    return digits(**(fields | changes))


def late(rule, local, **changes):
    """Seven clients, three a round, one to a block, more rounds than clients: whoever a host meets comes late there."""
    fields = {
        "partition": rs.partitions.Dirichlet(clients=7, alpha=0.5),
        "cohort": None if rule.everyone else 3,
        "rounds": 8,
        "execution": rs.Execution(block=1),
    }
    return ragged(rule, local, **(fields | changes))


class Fleets:
    """Client actors that live through many experiments.

    Starting actors takes longer than what they do in a test, so each experiment sets up the same two again.
    """

    def __init__(self):
        self.pool = self.setup = None

    def __call__(self, setup):
        """The fleet; ``run_all_rounds`` begins by forgetting the rows that its actors keep."""
        if self.pool is None:
            self.pool = ActorPool(setup, Placement(actors=2, cpus_per_actor=0.1), lambda text: None, None)
        elif setup is not self.setup:
            put = ray.put(wrap_for_ray(setup))
            ray.get([actor.__ray_call__.remote(set_up, put) for actor in self.pool.actors])
        self.setup = setup
        return RayWorkerGroup(setup, self.pool)

    def close(self):
        """End all actors."""
        if self.pool:
            self.pool.close()


def set_up(actor, setup):
    """Have a client actor host another experiment."""
    actor.worker = ClientWorker(setup, "cpu")


def assert_same_everywhere(sim, folder):
    """One host, and four, two and one after the other: with more hosts than blocks some are new to a round."""
    ready = prepare(sim)
    expected = run_all_rounds(ready, LocalWorkerGroup(ready.setup))
    assert not torch.equal(expected[0].x_P, ready.network.initial())
    fleets = [Hosts(ready.setup, 4), Hosts(ready.setup, 2), LocalWorkerGroup(ready.setup)]
    assert_same(expected, run_with_interruptions(ready, fleets, folder, max(1, sim.rounds // 3)))


def assert_same_on_actors(sim, fleets):
    """This process and client actors on Ray."""
    ready = prepare(sim)
    assert_same(
        run_all_rounds(ready, LocalWorkerGroup(ready.setup)), run_all_rounds(ready, fleets(ready.setup))
    )


def assert_same(a, b):
    """Two plays that agree to the last bit."""
    (left, left_told), (right, right_told) = a, b
    assert torch.equal(left.x_P, right.x_P)
    assert left.state.keys() == right.state.keys()
    torch.testing.assert_close(left.state.copy(), right.state.copy(), rtol=0, atol=0, equal_nan=True)
    assert left_told == right_told


def at_rest(rule, local):
    """Equal clients whose gradients are all zero: inputs of zero, targets of zero, a linear model."""
    x, y = np.zeros((24, 3), np.float32), np.zeros((24, 2), np.float32)
    return rs.Simulation(
        data=rs.data.Arrays(x_train=x, y_train=y, x_test=x, y_test=y),
        partition=rs.partitions.IID(clients=6),
        model=rs.models.Linear(bias=False),
        local=local,
        rule=rule,
        rounds=4,
        **needs_of(rule),
    )


# ---- measuring ---------------------------------------------------------------------------------------------------


def examples_of(sim, part=None):
    """Each client's inputs and targets, for training or of a held-out part."""
    data, shards = sim.load()
    ends = itertools.pairwise((shards.held[part] if part else shards).start_N)
    return [(torch.tensor(data.x_train[a:b]), torch.tensor(data.y_train[a:b])) for a, b in ends]


def assert_measured_networks_are_returned(sim, folder, loss=torch.nn.functional.cross_entropy):
    """Run an experiment, and compare its stored networks with its metrics."""
    sim.run(folder)
    assert_stored_networks_were_measured(sim, folder, loss)


@torch.no_grad()
def assert_stored_networks_were_measured(sim, folder, loss=torch.nn.functional.cross_entropy):
    """Plain PyTorch on the networks of the stored result gives the losses that the run reported last."""
    result = rs.Result.read(folder, sim)
    data = sim.load()[0]
    test = torch.tensor(data.x_test), torch.tensor(data.y_test)
    last = result.metrics.iloc[-1]
    table = result.clients.query(f"round == {sim.rounds}")

    def check(reported, net, x, y):
        assert reported == pytest.approx(loss(net(x), y).item(), rel=1e-4, abs=1e-5)

    server = result.model(client="server")
    check(last["loss"], server, *test)
    for client, share in enumerate(examples_of(sim, CLIENTS_TEST)):
        row = table.iloc[client]
        check(row["server_loss"], server, *share)
        check(row["tuned_loss"], result.model(client=client, tuned=True), *share)
        if "own_loss" in row:
            check(row["own_loss"], result.model(client=client), *share)
        if result.kinds and not sim.rule.personal and not sim.rule.own_models:
            check(last[f"kind{result.kinds[client]}_loss"], result.model(client=client), *test)
