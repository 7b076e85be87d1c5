"""A newcomer's mistake gets a message with what to write, and what the table of usual names advises works."""

import re
import shlex

import pytest
import typer

import raysim as rs
from raysim._core.common.other_libraries_names import FIELDS, METHODS, SYNONYMS
from raysim._core.plugin import fields_of
from raysim._tools import describe
from raysim._tools.cli import app, main
from raysim._tools.cli.help_texts import EXAMPLES
from tests.system.advice.public_members import members

BASE = """
data: Digits
partition: {name: Dirichlet, clients: 10, alpha: 1.0}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
rounds: 1
"""
SIM = rs.Simulation.from_yaml(BASE)
PARTS = {name: getattr(SIM, name) for name in ("data", "partition", "model", "local")}
COMMANDS = typer.main.get_command(app).commands

IN_PYTHON = {
    "rs.Simulation(**PARTS, num_rounds=3)": "Did you mean 'rounds'?",
    "rs.Simulation(**PARTS, strategy=None)": "Did you mean 'rule'?",
    "rs.Simulation(**PARTS, cohrt=3)": "Did you mean 'cohort'?",
    "rs.Simulation(**PARTS, optimizer=None)": "local=rs.Local(optimizer=",
    "rs.Simulation(**PARTS, device='cuda')": 'rs.Placement(device="cuda")',
    "rs.Simulation(*PARTS.values())": "by name: Simulation(data=...",
    "rs.Simulation(data=SIM.data, model=SIM.model)": "needs local. Set it as in",
    "rs.Simulation(**PARTS, rule='FedAvg')": "rs.rules.FedAvg(...)",
    "SIM.replaced(data='mnist')": "rs.data.MNIST(...)",
    "SIM.replaced(partition=10)": "rs.partitions.IID(clients=10)",
    "SIM.replaced(lr=0.1)": "rs.optimizers.SGD(lr=0.1)",
    "rs.Local(lr=0.1)": "optimizer=rs.optimizers.SGD(lr=0.1)",
    "rs.Local(local_epochs=1)": "Did you mean 'epochs'?",
    "rs.optimizers.SGD(learning_rate=0.1)": "Did you mean 'lr'?",
    "rs.optimizers.Adam(lr=0.1, betas=(0.9, 0.99))": "Did you mean 'beta1'?",
    "rs.partitions.Dirichlet(num_partitions=3)": "Did you mean 'clients'?",
    "rs.partitions.Dirichlet(num_clients=3)": "Did you mean 'clients'?",
    "rs.partitions.Dirichlet(clients=3, beta=0.5)": "Did you mean 'alpha'?",
    "rs.rules.Gossip()": "topology=rs.topologies.Ring()",
    "rs.rules.Gossip([(0, 1)])": "rs.topologies.Graph(...)",
    "rs.rules.FedAvg(fraction_fit=0.1)": "cohort=",
    "rs.models.MLP(xyz=1)": "Known: hidden, activation.",
    "rs.strategies": "Did you mean 'rules'?",
    "rs.datasets": "Did you mean 'data'?",
    "rs.FedAvg": "rs.rules.FedAvg",
    "rs.data.Cifar10": "Did you mean 'CIFAR10'?",
    "rs.data.Dirichlet": "rs.partitions.Dirichlet",
    "rs.rules.FedBN": "keep=",
    "rs.rules.FedPer": "keep=",
    "SIM.fit()": "Did you mean 'run'?",
    "SIM.run(rounds=5)": "rs.Simulation(rounds=20",
    "SIM.run(None).history": "Did you mean 'metrics'?",
    "SIM.run(None).accuracy": "result.metrics['accuracy']",
    "rs.Study('s', {'a': SIM}, num_seeds=3)": "Did you mean 'seeds'?",
}
ON_THE_COMMAND_LINE = {
    "run e.yaml lr=0.1": "local.optimizer.lr=",
    "run e.yaml learning_rate=0.1": "local.optimizer.lr=",
    "run e.yaml num_clients=10": "partition.clients=",
    "run e.yaml strategy=FedAvg": "Did you mean 'rule'?",
    "run e.yaml clients_per_round=5": "Did you mean 'cohort'?",
    "run e.yaml epochs=2": "local.epochs=1 local.steps=null",
    "run e.yaml local.epochs=1": "local.steps=null",
    "run e.yaml rule=Gossip": "rule.topology=Ring",
    "run e.yaml rule=FedBN": "keep=",
    "run e.yaml --rounds 3": "without dashes, as in rounds=",
    "run e.yaml --batch-size=3": "local.batch_size=",
    "run e.yaml --evaluate-every 3": "evaluate_every=VALUE",
    "run e.yaml --gpu": "placement.device=cuda",
    "run e.yaml --output x": "Did you mean --folder?",
    "run e.yaml --quite": "--quiet",
    "run e.yaml rule=fedprox": "rule.mu=VALUE",
    "run": "Example: raysim run quickstart.yaml",
    "train e.yaml": "Did you mean 'run'?",
    "e.yaml": "raysim run",
    "describe FedPer": "keep=",
}


@pytest.mark.parametrize(("code", "advice"), IN_PYTHON.items())
def test_mistakes_in_python(code, advice):
    with pytest.raises((TypeError, AttributeError, rs.ConfigError), match=re.escape(advice)):
        eval(code)


def call(line, capsys):
    with pytest.raises(SystemExit) as ended:
        main(shlex.split(line))
    return ended.value.code, " ".join("".join(capsys.readouterr()).split())


@pytest.mark.slow
@pytest.mark.parametrize(("line", "advice"), ON_THE_COMMAND_LINE.items())
def test_mistakes_on_the_command_line(line, advice, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "e.yaml").write_text(BASE)
    code, said = call(line, capsys)
    assert (code, advice in said) == (2, True), said


def test_errors_inside_a_part_or_a_property_stay_as_they_are():
    class Mine(rs.Simulation):
        @property
        def broken(self):
            return self.data.nothing

    class Picky(rs.rules.FedProx):
        def check(self):
            raise TypeError("mine")

    with pytest.raises(AttributeError, match="'Digits' object has no attribute 'nothing'"):
        Mine(**PARTS).broken  # noqa: B018
    with pytest.raises(TypeError, match=r"^mine$"):
        Picky(mu=0.1)


@pytest.mark.parametrize("field", FIELDS.values(), ids=FIELDS)
def test_advised_settings_are_taken(field):
    assert rs.Simulation.from_yaml(BASE, shlex.split(field.override)).rounds
    assert eval(f"SIM.replaced({field.argument})").rounds


def test_each_meaning_is_a_name_of_raysim():
    known = {*rs.__all__, *FIELDS, *COMMANDS, *members("Result"), *members("Study"), *members("Simulation")}
    known |= {
        f.name for kind in describe.catalogue().values() for cls in kind.values() for f in fields_of(cls)
    }
    known |= {
        "folder",
        "progress",
        "metrics",
        "trials",
    }  # arguments of run, an attribute, and a field of sweeps
    assert {name for meanings in SYNONYMS.values() for name in meanings} <= known


@pytest.mark.parametrize("text", METHODS.values(), ids=METHODS)
def test_advised_methods_exist(text):
    for name, arguments in re.findall(r"(\w+)\(([\w=., ]*)", text):
        assert set(re.findall(r"(\w+)=", arguments)) <= {f.name for f in fields_of(describe.find(name))}


def test_help_has_each_command_in_a_group_and_names_the_first(capsys):
    assert list(EXAMPLES) == list(COMMANDS)
    said = call("--help", capsys)[1]
    assert "Begin with `raysim new`" in said
    assert "Compare and tune: compare" in said
    assert "..." not in said.partition("Options:")[2]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "example"), EXAMPLES.items())
def test_help_ends_with_an_example_that_the_command_takes(name, example, capsys):
    said = call(f"{name} --help", capsys)[1]
    assert said.endswith(f"Example: {example}")
    assert "``" not in said
    COMMANDS[name].make_context(name, shlex.split(example)[2:])
