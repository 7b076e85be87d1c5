"""The scripts behind the manual's figures still run. They are as small as can be here, so their times mean nothing."""

import ast
import dataclasses
import importlib
import re

import pytest

from tests.benchmarks import (
    dpsgd,
    drawn_networks,
    features,
    own_methods,
    study_speed,
)
from tests.data.image_files import write_idx
from tests.support.random_networks import draw_workload
from tests.system.docs import ROOT

SCRIPTS = {
    path.stem: path / "__main__.py" if path.is_dir() else path
    for path in sorted((ROOT / "tests/benchmarks").glob("[a-z]*"))
    if path.stem not in ("test_scripts", "jax_study")
}


@pytest.fixture
def mnist(tmp_path):
    write_idx(tmp_path / "MNIST" / "raw", train=4 * features.EXAMPLES)
    return str(tmp_path)


def named_scripts(text):
    return set(re.findall(r"tests[./]benchmarks[./]([a-z_]+)", text))


def test_the_pages_name_only_scripts_that_exist():
    pages = "".join(page.read_text(encoding="utf-8") for page in (ROOT / "docs").rglob("*.md"))
    assert named_scripts(pages) <= SCRIPTS.keys()


@pytest.mark.parametrize("name", SCRIPTS)
def test_the_docstring_of_a_script_gives_its_command(name):
    source = ast.parse(SCRIPTS[name].read_text(encoding="utf-8"))
    assert name in named_scripts(ast.get_docstring(source))


@pytest.mark.parametrize("name", ["predictions", "quick_start", "slow_links", "startup"])
def test_a_script_that_starts_processes_can_be_imported(name):
    assert callable(importlib.import_module(f"tests.benchmarks.{name}").main)


@pytest.mark.slow
def test_every_feature_has_a_row(mnist, capsys):
    features.main([mnist, "--clients", "4", "--turns", "1"])
    rows = re.findall(r"\| (\S+) \| \w+ \| [\d,]+ µs \| [\d,]+ µs \| ([\d.]+) \|", capsys.readouterr().out)
    assert [name for name, ratio in rows if float(ratio) > 0] == list(features.FEATURES)


@pytest.mark.slow
def test_own_methods_have_the_weights_of_their_loops(mnist, capsys):
    own_methods.main([mnist, "--clients", "4", "--turns", "1"])
    gaps = re.findall(r"\| (\de[-+]\d+) \|", capsys.readouterr().out)
    assert len(gaps) == len(own_methods.METHODS)
    assert max(map(float, gaps)) < 1e-5


def draw_small_workload(seed, unusual, graph):
    return dataclasses.replace(draw_workload(seed, True, unusual, graph), rounds=1)


@pytest.mark.slow
def test_drawn_networks_end_with_the_lowest_and_the_median(monkeypatch, capsys):
    monkeypatch.setattr(drawn_networks, "draw_workload", draw_small_workload)
    drawn_networks.main(["6", "8", "--unusual", "--backend", "loop"])
    table = capsys.readouterr().out
    lowest, median, _ = sorted(re.findall(r"\| [678] \| ([\d.]+) \| loop \|", table), key=float)
    assert f"| lowest | {lowest} | | |\n| median | {median} |" in table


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
def test_the_tuned_study_is_timed(capsys):
    fields = "data=Digits", "partition={name: IID, clients: 4}", "cohort=2", "study.budget={bits_up: 2.0e+6}"
    study_speed.main(
        ["--alone", *fields, "study.variants={FedAvg: {}}", "study.seeds=2", "study.tune={trials: 4}"]
    )
    assert re.search(r"raysim: \d+ s, .*\n\d+ runs with \d+ rounds", capsys.readouterr().out)
