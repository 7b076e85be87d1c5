"""Mistakes that people make in YAML, the shell and Python get their cause and their cure, and a short traceback."""

import dataclasses
import traceback
from pathlib import Path

import pytest
from ray import tune
from torch import nn

import raysim as rs
from raysim._tools.cli import main
from tests.support.experiments import digits

FILE = {
    "data": "data: Digits",
    "partition": "partition: {name: IID, clients: 4}",
    "model": "model: Linear",
    "local": "local: {optimizer: {name: SGD, lr: 0.1}, steps: 1}",
    "rounds": "rounds: 1",
}
RUN, COMPARE = "run e.yaml", "compare e.yaml"
MISTAKES = [
    (COMPARE, "study: {variants: {a: {rule: FedProx, mu: 0.1}}}", "write rule.mu"),
    (COMPARE, "study: {variants: [FedAvg, FedProx]}", "{FedAvg: {rule: FedAvg}, "),
    (COMPARE, "study: {variants: {a: {}}, seeds: [0, 1, 2]}", "seeds: 3"),
    (COMPARE, "study: {variants: {a: {}}, target: 0.9}", "{accuracy: 0.9}"),
    (RUN, "partition: {name: IID, clients:10}", "write clients: 10"),
    (RUN, "partition: {name: Dirichlet, clients: 4, alpha: '0.5'}", "without quotes"),
    (
        RUN,
        "local:\n  steps: 1\n    batch_size: 3",
        "batch_size: 3'. Fields of one mapping must have the same ind",
    ),
    (RUN, "local: {optimizer: {name: SGD, lr: 0,1}}", "decimal point"),
    (RUN, "local: {optimizer: {name: SGD, lr: [0.1, 0.2]}}", "list them in a sweep"),
    (RUN, "local: {optimizer: {name: SGD, lr: 0.1}, batch_size: None}", "write null"),
    (RUN, "rounds = 5", "'rounds = 5'. A field is written as name: value"),
    (RUN, "cohort: 10%", "0.1 for 10 %"),
    (RUN, "rule: FedProx(mu=0.1)", "{name: FedProx, mu: 0.1}"),
    (RUN, "rule: {FedProx: {mu: 0.1}}", "{name: FedProx, ...}"),
    (RUN, "rule: {type: FedProx, mu: 0.1}", "name: FedProx"),
    (RUN, "model: {name: MLP, hidden: 64 32}", "[64, 32]"),
    ("sweep e.yaml", "sweep: {local.optimizer.lr: [0.1, 0.2]}", "over: {local.optimizer.lr: [...]}"),
    ("run e.yml", "", "Did you mean e.yaml?"),
    ("resume e.yaml", "", "runs/NAME-1"),
    ("tune e.yaml", "", "Did you mean 'sweep'?"),
]


@pytest.fixture
def shell(tmp_path, monkeypatch, capsys):
    def call(command, line=""):
        Path("e.yaml").write_text(
            "\n".join((FILE | {line.partition(":")[0].partition(" ")[0]: line}).values()) + "\n"
        )
        with pytest.raises(SystemExit) as end:
            main(command.split())
        printed = capsys.readouterr()
        return end.value.code, printed.out + printed.err

    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("RAYSIM_ADDRESS", raising=False)
    return call


@pytest.mark.slow
def test_a_mistake_in_a_file_or_command_gets_its_cure(shell):
    for command, line, cure in MISTAKES:
        code, said = shell(command, line)
        assert code == 2, line
        assert cure in said, said


@pytest.mark.slow
def test_the_status_of_a_folder_is_its_result(shell):
    shell("run e.yaml execution.backend=loop --folder run")
    assert "form: loop" in Path("run/experiment.yaml").read_text()
    assert "finished" in shell("status run")[1]
    study = "study: {variants: {FedAvg: {}, SCAFFOLD: CHANGES}}"
    code, said = shell("compare e.yaml --folder study", study.replace("CHANGES", "{}"))
    assert code == 2
    assert "SCAFFOLD: {rule: SCAFFOLD}" in said
    shell("compare e.yaml --folder study", study.replace("CHANGES", "{rule: SCAFFOLD}"))
    assert "Scaffold" in Path("study/SCAFFOLD-0/experiment.yaml").read_text()
    assert "Best by test loss: " in shell("status study")[1]


def test_mistakes_in_python_get_their_cure():
    with pytest.raises(dataclasses.FrozenInstanceError, match=r"sim\.replaced\(rounds="):
        digits().rounds = 5
    with pytest.raises(rs.ConfigError, match=r"FedAdam\(lr=0.01\)"):
        rs.rules.FedAdam()
    sweep = rs.tuning.sweep(digits(rounds=1), {"local.optimizer.lr": [0.1]}, folder=None)
    with pytest.raises(AttributeError, match="Did you mean 'best'"):
        _ = sweep.best_params


def test_backend_is_another_name_of_form():
    assert rs.Execution(backend="loop") == rs.Execution(form="loop")
    assert digits().replaced({"execution.backend": "loop"}).execution.backend == "loop"


def test_whole_floats_of_tune_are_integers():
    size = tune.quniform(8, 64, 8).sample(random_state=0)
    sim = digits(model=rs.models.MLP(hidden=[size])).replaced({"local.batch_size": size}, cohort=2.0)
    assert [type(each) for each in (sim.local.batch_size, sim.model.hidden[0], sim.cohort)] == [int] * 3
    assert type(sim.replaced(cohort=1.0).cohort) is float


class Narrow(nn.Linear):
    def forward(self, x):
        return x.flatten(1) @ self.weight.T


def test_a_traceback_has_only_the_lines_of_the_user(monkeypatch):
    def frames():
        with pytest.raises(rs.ConfigError) as caught:
            digits(model=Narrow(60, 10)).run(None)
        return [
            line for line in "".join(traceback.format_exception(caught.value)).splitlines() if "File " in line
        ]

    assert frames()
    assert all(__file__ in line for line in frames()), frames()
    monkeypatch.setenv("RAYSIM_FULL_TRACEBACK", "1")
    assert any("prepare.py" in line for line in frames())
