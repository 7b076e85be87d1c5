"""Figures for papers: the learning curves of a sweep, in a given width, with their numbers."""

import re

import pandas as pd
import pytest
from typer.testing import CliRunner

import raysim as rs
from raysim._tools.cli import app
from tests.tools.cli.small import THREE_CLIENTS

RULES = ["Averaging", {"name": "FedProx", "mu": 0.1}]


def plot(*arguments):
    done = CliRunner().invoke(app, ["plot", *map(str, arguments)])
    return done.exit_code, done.output + str(done.exception)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("over", "names"),
    [({"rule": RULES}, ["Averaging", "FedProx"]), ({"local.optimizer.lr": [0.1, 0.2]}, ["lr=0.1", "lr=0.2"])],
)
def test_a_sweep_has_a_line_for_each_configuration(over, names, tmp_path):
    found = rs.tuning.sweep(
        rs.Simulation.from_yaml(f"{THREE_CLIENTS}rounds: 2"), over, folder=tmp_path / "s", seeds=2
    )
    svg, csv = tmp_path / "a.svg", tmp_path / "a.csv"
    code, said = plot(tmp_path / "s", "--out", svg, "--width", "84mm", "--no-title", "--csv", csv)
    assert code == 0, said
    assert float(re.search(r'width="([\d.]+)pt"', svg.read_text())[1]) == pytest.approx(
        84 / 25.4 * 72, abs=0.1
    )
    numbers, raw = pd.read_csv(csv), found.curves()
    assert list(dict.fromkeys(numbers["run"])) == names
    end = raw[(raw["trial"] == 1) & (raw["round"] == 2)]["val_loss"]
    last = numbers.iloc[-1]
    assert [last["val_loss"], last["val_loss_min"], last["val_loss_max"]] == pytest.approx(
        [end.mean(), end.min(), end.max()]
    )


def test_other_widths_are_refused(tmp_path):
    for width in ("3", "0in", "nanin", "3.3 inches"):
        code, said = plot(tmp_path, "--width", width)
        assert code != 0
        assert "--width" in said


@pytest.mark.slow
def test_a_large_sweep_names_its_best_five_by_its_own_metric(tmp_path):
    over = {"local.optimizer.lr": [0.01 * 2**power for power in range(11)]}
    simulation = rs.Simulation.from_yaml(f"{THREE_CLIENTS}rounds: 2")
    found = rs.tuning.sweep(simulation, over, folder=tmp_path / "s", metric="accuracy")
    code, said = plot(tmp_path / "s", "--out", tmp_path / "a.svg", "--csv", tmp_path / "a.csv")
    assert code == 0, said
    named = re.findall(r"lr=([\d.]+)", (tmp_path / "a.svg").read_text())
    assert list(map(float, named)) == pytest.approx(list(found.table()["local.optimizer.lr"][:5]))
    numbers = pd.read_csv(tmp_path / "a.csv")
    assert (numbers["run"].nunique(), "val_accuracy" in numbers, "loss" in numbers) == (11, True, True)
