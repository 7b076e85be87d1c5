"""An actor that was without a node may join at any moment of a run, and no bit changes."""

import pytest

import raysim as rs
from raysim._coordinator.coordinator import Coordinator
from raysim._coordinator.prepare import prepare
from tests.support.experiments import digits
from tests.support.workers import Hosts


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "moment"),
    [(rs.rules.Scaffold(), 1), (rs.rules.Leader(), 3)]
    + [(rs.rules.Gossip(rs.topologies.Ring()), moment) for moment in (2, 4)],
)
def test_before_any_exchange(rule, moment):
    sim = digits(rule=rule, partition=rs.partitions.IID(9), cohort=None, evaluate_every=9, rounds=5)
    ready = prepare(sim.replaced(placement=rs.Placement(actors=3)))
    fleet, exchanges = Hosts(ready.setup, 3), []
    fleet.pool.absent[1] = None

    def admit():
        exchanges.append(None)
        if len(exchanges) == moment:
            fleet.pool.absent.clear()

    fleet.pool.admit = admit
    run = Coordinator(ready, fleet)
    run.begin()
    assert run.run(2).server.x_P.equal(sim.replaced(rounds=2).run(None).x_P)  # a mean that the actors held
    assert run.run().server.x_P.equal(sim.run(None).x_P)
    assert 1 in fleet.owner_N
