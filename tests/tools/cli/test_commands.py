"""The command line on tiny experiments in this process: what it prints, writes and answers to bad input."""

import json
import subprocess
import sys
from pathlib import Path
from unittest import mock

import pandas as pd
import pytest

import raysim as rs
from raysim._clients.worker import ClientError
from raysim._experiment.simulation import Simulation
from raysim._tools.cli import main
from tests.support.commands import call
from tests.support.experiments import stop_after
from tests.tools.cli.small import FOUR_OF_TWELVE, work_in


@pytest.fixture
def tiny(tmp_path, monkeypatch):
    """A folder to work in, with an experiment file."""
    work_in(tmp_path, monkeypatch)
    Path("tiny.yaml").write_text(f"{FOUR_OF_TWELVE}rounds: 4\n")
    return tmp_path


@pytest.mark.slow
def test_run_writes_a_folder_named_after_the_file(tiny, capsys, figures):
    assert call("run", "tiny.yaml") == 0
    out = capsys.readouterr().out
    assert "12 clients (4 a round)" in out
    assert "round 4/4" in out
    assert "finished" in out
    assert "runs/tiny-1" in out
    run = tiny / "runs" / "tiny-1"
    assert json.loads((run / "run.json").read_text())["status"] == "finished"
    assert len((run / "metrics.jsonl").read_text().splitlines()) == 5
    assert (run / "figures" / "learning_curve.png").stat().st_size > 1000


def test_overrides_reach_a_quiet_run_that_prints_only_its_folder(tiny, capsys):
    assert call("run", "tiny.yaml", "rounds=2", "local.optimizer.lr=0.5", "--folder", "out", "--quiet") == 0
    assert capsys.readouterr().out == "out\n"
    text = (tiny / "out" / "experiment.yaml").read_text()
    assert "rounds: 2\n" in text
    assert "lr: 0.5\n" in text


def test_diverged_run_has_its_own_exit_code_and_advice(tiny, capsys):
    assert call("run", "tiny.yaml", "local.optimizer.lr=1e38", "--folder", "out") == 3
    out = capsys.readouterr().out
    assert "smaller learning rate" in out
    assert "kept in out" in " ".join(out.split())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("run nowhere.yaml", "nowhere.yaml cannot be read: No such file"),
        ("run .", "cannot be read: Is a directory"),
        ("run tiny.yaml data=Digit", "there is no data 'Digit'. Did you mean 'Digits'?"),
        ("run study.yaml", "study.yaml is a study: several variants of one experiment"),
        ("run study.yaml", "raysim compare study.yaml"),
        ("compare", "Nothing to compare"),
        ("compare nowhere.yaml", "nowhere.yaml cannot be read"),
        ("compare tiny.yaml", "no block `study:`"),
        ("compare nowhere", "nowhere is not a run's folder"),
        ("compare study.yaml study.variants.slow.rule=x", "Variant 'slow': rule: there is no rule 'x'"),
        ("run tiny.yaml rounds=[1", "Override rounds is not YAML: line 2, column 1"),
        ("resume nowhere", "nowhere is not a run's folder"),
        ("plot", "Nothing to plot"),
        ("plot nowhere", "nowhere is not a run's folder"),
        ("plot --partition nowhere.yaml", "nowhere.yaml cannot be read"),
        ("describe dirchlet", "Did you mean 'Dirichlet'"),
    ],
)
def test_bad_input_gives_one_line_and_exit_code_2(tiny, capsys, line, said):
    Path("study.yaml").write_text(f"{FOUR_OF_TWELVE}study: {{variants: {{slow: {{rounds: 9}}}}}}\n")
    assert call(*line.split()) == 2
    err = capsys.readouterr().err
    assert said in err
    assert "Traceback" not in err
    assert err.startswith("raysim: ")
    assert err.count("\n") == 1
    assert not (tiny / "runs").exists()


def test_a_stopped_run_says_how_to_continue_and_does(tiny, capsys, monkeypatch):
    with monkeypatch.context() as patch:
        stop_after(patch, 2)
        assert call("run", "tiny.yaml", "--folder", "out") == 130
    assert "raysim resume out" in capsys.readouterr().out
    assert call("resume", "out") == 0
    assert "Continuing after round 2" in capsys.readouterr().out


def test_client_errors_give_exit_code_1_and_other_errors_a_traceback(tiny, capsys, monkeypatch):
    run = mock.Mock(side_effect=[ClientError("client 3 failed in round 0"), pd.errors.DataError])
    monkeypatch.setattr(Simulation, "run", run)
    assert call("run", "tiny.yaml") == 1
    assert capsys.readouterr().err == "raysim: client 3 failed in round 0\n"
    with pytest.raises(pd.errors.DataError):  # whose name is that of an error of raysim's, too
        main(["run", "tiny.yaml"])


@pytest.mark.slow
def test_plot_and_compare_draw_runs(tiny, capsys):
    for name, lr in (("a", "0.1"), ("b", "0.2")):
        assert call("run", "tiny.yaml", f"local.optimizer.lr={lr}", "--folder", name, "--quiet") == 0
    capsys.readouterr()
    assert call("plot", "a", "b", "--metric", "accuracy", "--against", "round,bits_up", "--out", "p.png") == 0
    assert capsys.readouterr().out == "p.png\n"
    assert call("compare", "a", "b") == 0
    out = capsys.readouterr().out
    assert "test loss" in out
    assert out.rstrip().endswith("compare-loss.png")
    for file in ("p.png", "compare-loss.png"):
        assert (tiny / file).read_bytes().startswith(b"\x89PNG")
    assert call("compare", "a", "b", "--metric", "f1") == 2
    assert "Known: round, loss, accuracy" in capsys.readouterr().err
    assert call("plot", "a", "--out", "p.nothing") == 2
    assert "cannot be written" in capsys.readouterr().err


@pytest.mark.slow
def test_runs_with_equal_names_get_longer_labels(tiny, capsys):
    for name in ("x/run", "y/run"):
        assert call("run", "tiny.yaml", "rounds=1", "--folder", name, "--quiet") == 0
    assert call("compare", "x/run", "y/run") == 0
    out = capsys.readouterr().out
    assert "│ x/run" in out
    assert "│ y/run" in out


def test_describe_prints_lists_cards_and_yaml(tiny, capsys):
    assert call("describe") == 0
    listed = capsys.readouterr().out
    assert "Dirichlet" in listed
    assert "Averaging" in listed
    assert call("describe", "sgd") == 0
    shown = capsys.readouterr().out
    assert "momentum" in shown
    assert "number ≥ 0, < 1" in shown
    assert "Robbins, Monro" in shown
    assert call("describe", "MLP", "--yaml") == 0
    assert "hidden: [64]  # width" in capsys.readouterr().out


def test_doctor_exits_1_on_a_problem(tiny, capsys, monkeypatch):
    from raysim._tools import doctor

    for level, code in (("warning", 0), ("problem", 1)):
        finding = doctor.Diagnosis(level, "ray", "is away", "Call it back.")
        monkeypatch.setattr(doctor, "examine", lambda *_, finding=finding: [finding])
        assert call("doctor") == code
        assert "Call it back." in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize("module", ["raysim", "raysim._tools.cli"])
def test_help_as_installed(module):
    command = [sys.executable, "-m", module, "--help"]
    out = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60)
    for name in ("run", "resume", "plot", "compare", "describe", "doctor"):
        assert f"  {name} " in out.stdout


def test_quickstart_is_a_valid_experiment():
    file = Path(__file__).parents[3] / "examples" / "quickstart.yaml"
    simulation = Simulation.from_yaml(file.read_text(), name="quickstart")
    assert simulation.cohort_size(1000) == 100
    assert simulation.placement.actors == 2


@pytest.mark.slow
def test_partition_and_topology_are_drawn_without_a_run(tiny, capsys):
    gossip = FOUR_OF_TWELVE.replace("cohort: 4\n", "rule: {name: Gossip, topology: Ring}\n")
    Path("gossip.yaml").write_text(gossip)
    for drawn in ("partition", "topology"):
        assert call("plot", f"--{drawn}", "gossip.yaml") == 0
        assert capsys.readouterr().out == f"gossip-{drawn}.png\n"
        assert Path(f"gossip-{drawn}.png").read_bytes().startswith(b"\x89PNG")
    assert call("plot", "--topology", "tiny.yaml") == 2
    assert "The rule Averaging of this experiment has no topology" in capsys.readouterr().err


@pytest.mark.slow
def test_plot_clients_draws_each_of_them(tiny, capsys):
    assert (
        call("run", "tiny.yaml", "evaluation.test=0.3", "evaluation.unseen=0.2", "--folder", "out", "--quiet")
        == 0
    )
    assert call("plot", "--clients", "out") == 0
    assert (tiny / "out-clients.png").stat().st_size > 10_000
    assert call("plot", "--clients", "out", "--metric", "auroc") == 2
    assert "No client's auroc was measured in out. Known: accuracy, loss." in capsys.readouterr().err
    assert call("run", "tiny.yaml", "--folder", "plain", "--quiet") == 0
    assert call("plot", "--clients", "plain") == 2
    assert "evaluation: {test: 0.2}" in capsys.readouterr().err


def test_a_finished_run_is_resumed_for_more_rounds(tiny, capsys):
    assert call("run", "tiny.yaml", "--folder", "out", "--quiet") == 0
    assert call("resume", "out") == 2
    assert call("resume", "out", "rounds=6", "--quiet") == 0
    assert json.loads(Path("out/run.json").read_text())["round"] == 6
    assert call("resume", "out", "rounds=8", "seed=1") == 2
    assert "seed was 0, and is 1 now" in capsys.readouterr().err


def test_the_version(capsys):
    assert call("--version") == 0
    assert capsys.readouterr().out == f"raysim {rs.__version__}\n"


@pytest.mark.slow
def test_values_with_commas_get_a_sweep_that_works(tiny, capsys):
    assert call("run", "tiny.yaml", "local.optimizer.lr=0.1,0.3") == 2
    suggested = capsys.readouterr().err.split("raysim sweep with '")[1].split("'")[0]
    assert call("sweep", "tiny.yaml", suggested, "--folder", "out", "--quiet") == 0
    assert sorted(rs.tuning.Sweep.read("out").table()["local.optimizer.lr"]) == [0.1, 0.3]


def test_slurm_leaves_options_to_its_command_and_needs_a_job(monkeypatch):
    monkeypatch.delenv("SLURM_JOB_ID", raising=False)
    assert "srun" in call("slurm", "raysim", "run", "tiny.yaml", "--folder", "out", "--help")
