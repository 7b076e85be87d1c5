"""Experiments as YAML: they read back equal, and mistakes are named with their place."""

import dataclasses
import subprocess
import sys

import pytest

import raysim as rs
from tests.support.experiments import arrays, digits

TEXT = """
data: {name: Digits, copies: 2}
partition: {name: Dirichlet, clients: 20, alpha: 0.3}
model: {name: MLP, hidden: [16]}
local: {optimizer: {name: SGD, lr: 1e-1}, steps: 2, batch_size: 8}
rounds: 3
"""


def test_round_trip():
    sim = digits(
        rule=rs.rules.Averaging(
            server=rs.optimizers.SGD(lr=rs.schedules.Cosine(lr=1.0, rounds=5), momentum=0.9)
        )
    )
    assert rs.Simulation.from_yaml(sim.to_yaml()) == sim
    assert rs.Simulation.from_yaml(TEXT).local.optimizer.lr == 0.1


def test_overrides():
    sim = rs.Simulation.from_yaml(
        TEXT,
        ["rounds=7", "rule.server.name=SGD", "rule.server.lr=5e-1", "model=Linear", "cohort=0.5", "placement.actors=2",
         "local.optimizer.lr={name: Step, lr: 0.1, every: 2, factor: 0.5}", "data.copies=3", "local.batch_size=null"],
    )  # fmt: skip
    assert (sim.rounds, sim.rule.server.lr, sim.cohort, sim.placement.actors) == (7, 0.5, 0.5, 2)
    assert isinstance(sim.model, rs.models.Linear)
    assert sim.local.optimizer.lr == rs.schedules.Step(lr=0.1, every=2, factor=0.5)
    assert sim.local.batch_size is None


@pytest.mark.parametrize(
    ("override", "facts"),
    [
        ("rule=Averging", ["rule:", "'Averging'", "'Averaging'"]),
        ("model=mpl", ["model:", "'mpl'", "'MLP'"]),
        ("model.hiden=3", ["model:", "MLP", "'hiden'", "'hidden'"]),
        ("local.optimizer.lr=-1", ["local.optimizer:", "SGD.lr", "greater", "Schedule", "-1"]),
        ("local.optimizer.lr=fast", ["local.optimizer.lr:", "schedule", "'fast'", "plain"]),
        ("local.optimizer.lr=[1]", ["SGD.lr", "number", "Schedule", "(1,)"]),
        ("rounds=2.5", ["Simulation.rounds", "integer", "2.5"]),
        ("rounds=true", ["Simulation.rounds", "integer", "True"]),
        ("rounds=0", ["Simulation.rounds", "1", "0"]),
        ("cohort=21", ["cohort", "21", "20"]),
        ("cohort=1.5", ["Simulation.cohort", "1.5"]),
        ("ruonds=3", ["Simulation", "'ruonds'", "'rounds'"]),
        ("partition.alpha=0", ["Dirichlet.alpha", "greater", "0"]),
        ("placement.gpus_per_actor=0.5", ["gpus_per_actor", "actors"]),
        ("rounds", ["path=value"]),
        ("rounds.x=1", ["rounds.x", "3"]),
        ("data={copies: 2}", ["data", "name", "CIFAR10"]),
        ("local={steps: 1}", ["local:", "optimizer"]),
        ("local.epochs=1", ["steps=2", "epochs=1"]),
        ("data=3", ["Simulation.data", "Data", "3"]),
    ],
)
def test_mistakes_name_the_field_and_the_value(override, facts):
    with pytest.raises(rs.ConfigError) as error:
        rs.Simulation.from_yaml(TEXT, [override])
    assert [fact for fact in facts if fact not in str(error.value)] == []
    assert "\n" not in str(error.value)


@pytest.mark.parametrize("text", ["- 1", "a: [", "", "3"])
def test_other_texts_are_refused(text):
    with pytest.raises(rs.ConfigError):
        rs.Simulation.from_yaml(text)


def test_parts_that_exist_in_python_only_cannot_be_written():
    with pytest.raises(rs.ConfigError, match=r"data\.x_train"):
        digits(data=arrays(), partition=rs.partitions.IID(clients=3), cohort=3).to_yaml()

    @dataclasses.dataclass(frozen=True)
    class Mine(rs.rules.Averaging):
        """A subclass in a function."""

    with pytest.raises(rs.ConfigError, match=r"rule .*Mine"):
        digits(rule=Mine()).to_yaml()


def test_empty_clients_are_refused():
    sim = digits(partition=rs.partitions.Dirichlet(clients=700, alpha=0.01, min_examples=0))
    with pytest.raises(rs.ConfigError, match="examples"):
        sim.run(None)


def test_yaml_is_read_and_overridden_without_torch():
    """Jobs do this while they wait for a cluster, and there may be a hundred of them."""
    program = "from raysim._experiment.config import dotted_paths, list_fields"
    program += "; import sys; sys.exit('torch' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)
