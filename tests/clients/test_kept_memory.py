"""The memory for rows that clients keep is checked before training."""

import pytest

import raysim as rs
from raysim._clients.hardware import memory_estimate
from raysim._core.plugin import ConfigError
from tests.support.experiments import digits

FEW = {
    "partition": rs.partitions.IID(clients=10),
    "model": rs.models.MLP(hidden=(2000,)),
    "cohort": None,
    "rounds": 1,
}

FEEDBACK = (rs.compressors.Feedback(rs.compressors.TopK(0.1)),)
KEEPING = {
    "Ditto": {"rule": rs.rules.Ditto(lam=0.1)},
    "Scaffold": {"rule": rs.rules.Scaffold()},
    "Gossip": {"rule": rs.rules.Gossip(topology=rs.topologies.Ring())},
    "Feedback": {"uplink": FEEDBACK},
    "state": {"local": rs.Local(rs.optimizers.Adam(lr=0.1), steps=1, keep_state=True)},
}


@pytest.mark.slow
@pytest.mark.parametrize("fields", KEEPING.values(), ids=KEEPING)
def test_rows_of_all_clients_must_fit_into_memory(monkeypatch, fields):
    simulation = digits(**FEW).replaced(**fields)
    shards, module = simulation.load()[1], simulation.initial_model()
    needed = 4 * shards.number * sum(p.numel() for p in module.parameters())
    monkeypatch.setattr(memory_estimate, "physical", lambda: 0.9 * needed)
    with pytest.raises(ConfigError, match="clients keep"):
        simulation.run(folder=None)
    monkeypatch.undo()
    assert simulation.run(folder=None).status == "finished"


@pytest.mark.slow
def test_clients_that_never_take_part_need_no_memory(monkeypatch):
    larger_than_the_data = rs.models.MLP(hidden=(8000,))
    simulation = digits(**FEW).replaced(rule=rs.rules.Ditto(lam=0.1), cohort=1, model=larger_than_the_data)
    numbers = sum(p.numel() for p in simulation.initial_model().parameters())
    monkeypatch.setattr(memory_estimate, "physical", lambda: 4 * numbers * 1.5)
    assert simulation.run(folder=None).status == "finished"
    with pytest.raises(ConfigError, match="clients keep"):
        simulation.replaced(rounds=20).run(folder=None)


def test_expected_number_of_clients_in_a_run():
    assert memory_estimate.expected_distinct_clients(1000, 1000, 1) == 1000
    assert memory_estimate.expected_distinct_clients(1000, 1, 1) == 1
    assert memory_estimate.expected_distinct_clients(100, 50, 2) == 75  # half of the other half
    assert memory_estimate.expected_distinct_clients(100, 10, 10_000) == 100
