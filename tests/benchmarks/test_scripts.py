"""The scripts behind the manual's figures still run. They are as small as can be here, so their times mean nothing."""

import dataclasses
import re
import runpy
import sys

import pytest

import raysim as rs
from tests.benchmarks import (
    dpsgd,
    drawn_networks,
    features,
    predictions,
    quick_start,
    startup,
    study_speed,
    training_function,
)
from tests.data.image_files import write_idx
from tests.support.random_networks import draw_workload
from tests.system.docs import ROOT


@pytest.fixture
def mnist(tmp_path):
    write_idx(tmp_path / "MNIST" / "raw", train=4 * features.EXAMPLES)
    return str(tmp_path)


def run_script(name, *arguments, monkeypatch):
    monkeypatch.setattr(sys, "argv", [name, *arguments])
    runpy.run_path(str(ROOT / f"tests/benchmarks/{name}.py"), run_name="__main__")


def test_the_pages_name_each_script_and_no_other():
    pages = "".join(page.read_text(encoding="utf-8") for page in (ROOT / "docs").rglob("*.md"))
    scripts = {path.stem for path in (ROOT / "tests/benchmarks").glob("[a-z]*")}
    assert set(re.findall(r"tests[./]benchmarks[./]([a-z_]+)", pages)) == scripts - {
        "test_scripts",
        "jax_study",
    }


@pytest.mark.slow
def test_every_feature_has_a_row(mnist, capsys):
    features.main([mnist, "--clients", "4", "--turns", "1"])
    rows = re.findall(r"\| (\S+) \| \w+ \| [\d,]+ µs \| [\d,]+ µs \| ([\d.]+) \|", capsys.readouterr().out)
    assert [name for name, ratio in rows if float(ratio) > 0] == list(features.FEATURES)


@pytest.mark.slow
def test_features_take_another_network_and_other_fields(mnist, capsys):
    features.main(
        [mnist, "FedAvg", "--clients=4", "--turns=1", "--network=cnn", "--set=execution.backend=loop"]
    )
    assert "| FedAvg | loop |" in capsys.readouterr().out


def draw_small_workload(seed, unusual, graph):
    return dataclasses.replace(draw_workload(seed, True, unusual, graph), rounds=1)


@pytest.mark.slow
def test_drawn_networks_end_with_the_lowest_and_the_median(monkeypatch, capsys):
    monkeypatch.setattr(drawn_networks, "draw_workload", draw_small_workload)
    drawn_networks.main(["6", "8", "--unusual", "--backend", "loop"])
    table = capsys.readouterr().out
    lowest, median, _ = sorted(re.findall(r"\| [678] \| ([\d.]+) \| loop \|", table), key=float)
    assert f"| lowest | {lowest} | | |\n| median | {median} |" in table


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
def test_the_training_function_is_timed_in_process_and_on_actors(monkeypatch, capsys):
    for name, value in {
        "CLIENTS": 2,
        "ROUNDS": 3,
        "CASES": {"small": (training_function.perceptron, 128)},
    }.items():
        monkeypatch.setattr(training_function, name, value)
    training_function.main([])
    assert re.search(
        r"small: ms a client [\d.]+, in process [\d.]+, two actors [\d.]+", capsys.readouterr().out
    )


def test_dpsgd_agrees_with_opacus(monkeypatch, capsys):
    pytest.importorskip("opacus")
    monkeypatch.setattr(dpsgd, "CASES", dict([next(iter(dpsgd.CASES.items()))]))
    monkeypatch.setattr(dpsgd, "ROUNDS", 3)
    dpsgd.main([])
    difference, ours, theirs = re.search(
        r"differ by (\S+); epsilon (\S+) and (\S+);", capsys.readouterr().out
    ).groups()
    assert float(difference) < 1e-6
    assert ours == theirs


@pytest.mark.slow
def test_start_up_is_timed_for_each_kind_of_program(monkeypatch, capsys):
    all_cases = startup.cases
    wanted = (
        "torch, Ray and three actors that import torch",
        "2,500 rows of CSV, in process",
        "500 rows of Parquet, 10 classes",
    )
    monkeypatch.setattr(
        startup, "cases", lambda folder: [case for case in all_cases(folder, 500) if case[0] in wanted]
    )
    startup.main([])
    assert tuple(re.findall(r"\| (.+) \| [\d.]+ \| [\d,]+ \|", capsys.readouterr().out)) == wanted


@pytest.mark.slow
@pytest.mark.usefixtures("ray_session")
def test_predictions_are_compared_with_rounds(monkeypatch, capsys):
    for name, value in {"ACTORS": (1,), "ATTEMPTS": 1, "BUSY": 1.0}.items():
        monkeypatch.setattr(predictions, name, value)
    assert predictions.main([]) in (0, 1)  # they need not hold on a busy machine
    assert "attempt 1, 1 actors: a round predicted" in capsys.readouterr().out


@pytest.mark.slow
def test_the_costs_of_rules_are_timed(monkeypatch, capsys):
    run_script(
        "rule_costs", "data=Digits", "partition={name: IID, clients: 4}", "cohort=2", monkeypatch=monkeypatch
    )
    assert capsys.readouterr().out.count("times FedAvg") == 5


@pytest.mark.slow
def test_the_quick_start_is_timed(tmp_path, monkeypatch, capsys):
    short = tmp_path / "short.yaml"
    short.write_text(rs.Simulation.from_yaml(quick_start.FILE.read_text(), ["rounds=2"]).to_yaml())
    monkeypatch.setattr(quick_start, "FILE", short)
    quick_start.main(pairs=1)
    assert "actors over one process" in capsys.readouterr().out


@pytest.mark.slow
def test_the_tuned_study_is_timed(capsys):
    fields = "data=Digits", "partition={name: IID, clients: 4}", "cohort=2", "study.budget={bits_up: 2.0e+6}"
    study_speed.main(
        ["--alone", *fields, "study.variants={FedAvg: {}}", "study.seeds=2", "study.tune={trials: 4}"]
    )
    assert re.search(r"raysim: \d+ s, .*\n\d+ runs with \d+ rounds", capsys.readouterr().out)
