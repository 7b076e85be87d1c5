"""Client actors on Ray give the bits of one process: a case for each kind of message, all on the same actors."""

import pytest

import raysim as rs
from tests.clients.neural_network.checks import impure_networks as networks
from tests.devices import collective_experiments, ring_experiments as changing_ring
from tests.exchange.channel import every_transform as transforms
from tests.rules.every_rule import EXAMPLES, FEW, KINDS
from tests.support import invariants
from tests.support.plain import with_batches
from tests.system.user_code import natural_optimizers, natural_rules

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def fleets(ray_session):
    made = invariants.Fleets()
    yield made
    made.close()


@pytest.mark.parametrize("name", KINDS)
def test_rules(name, fleets):
    rule = EXAMPLES[name][0]
    invariants.assert_same_on_actors(invariants.late(rule, invariants.local_for(rule), data=FEW), fleets)


@pytest.mark.parametrize("name", ["AdaptiveClip", "PowerSGD"])
def test_transforms(name, fleets):
    invariants.assert_same_on_actors(transforms.experiment(transforms.EXAMPLES[name][0]), fleets)


def test_a_network_with_dropout(fleets):
    sim = with_batches(networks.RIGHT["encoder, sequence first"], block=2)
    invariants.assert_same_on_actors(sim, fleets)


def test_workers_of_unequal_speed_that_share_their_examples(fleets):
    local = rs.Local(rs.optimizers.SGD(lr=0.1), steps=3, batch_size=8, work="equal time")
    devices = rs.Devices(step_seconds=1.0, speed=rs.devices.LogNormal(sigma=0.5))
    sim = invariants.late(rs.rules.EASGD(), local, partition=rs.partitions.Shared(7), devices=devices)
    invariants.assert_same_on_actors(sim, fleets)


def test_kinds_of_client(fleets):
    rule = rs.rules.Scaffold()
    model = rs.models.Widths(rs.models.MLP((8,)), rates=(1, 0.5))
    invariants.assert_same_on_actors(invariants.late(rule, invariants.local_for(rule), model=model), fleets)


@pytest.mark.parametrize("rule", changing_ring.RULES, ids=lambda rule: type(rule).__name__)
def test_workers_that_join_a_ring(rule, fleets):
    sim = collective_experiments.experiment(
        rule, 7, {"dropout": 0.3}, rounds=5, execution=rs.Execution(block=2)
    )
    invariants.assert_same_on_actors(sim.replaced({"local.shuffle": "across rounds"}), fleets)


@pytest.mark.parametrize(
    "rule",
    [
        natural_rules.adding(natural_rules.skipping),
        natural_rules.Momentum(True, 2),
        natural_rules.Gossiping(True),
    ],
    ids=["skipping", "in place", "neighbours"],
)
def test_rules_and_an_optimiser_of_users(rule, fleets):
    sim = natural_optimizers.experiment(
        natural_optimizers.Assigning(), rule=rule, execution=rs.Execution(block=1)
    )
    invariants.assert_same_on_actors(sim, fleets)
