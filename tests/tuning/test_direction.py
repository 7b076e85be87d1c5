"""Which values of a metric are better: known of raysim's own, asked for otherwise, and never guessed."""

import math
from dataclasses import dataclass

import pandas as pd
import pytest
from typer.testing import CliRunner

from raysim import tuning
from raysim._report.column_formatting import direction
from raysim._report.run_tables import compare_cost_to_target, comparison_table
from raysim._tools.cli import app
from raysim._tools.cli.compare import compare_runs
from raysim.rules import Averaging
from raysim.tuning import Regimes
from tests.tuning.fakes import EXPERIMENT
from tests.tuning.parts import LR, refused, shown, tiny
from tuning.regimes.learning_rate_search import Goal

ASKED = r"Whether '{}' is better when it is large or when it is small is not known\. Say so with "


@dataclass(frozen=True)
class Scored(Averaging):
    """Averaging with scores of its own: the larger the step size, the better, and the more inaccurate."""

    def round(self, clients, server):
        clients.note("fairness", 1 - math.exp(-clients.lr))
        clients.note("inaccuracy", math.exp(-clients.lr))
        return super().round(clients, server)


def scored():
    return tiny(rule=Scored(), rounds=2)


@pytest.mark.parametrize(
    ("metric", "known"),
    [
        *[(name, "max") for name in ("accuracy", "clean_accuracy", "val_accuracy", "own_accuracy_mean")],
        *[(name, "min") for name in ("val_loss", "server_loss_worst", "tuned_loss_mean_weighted")],
        *[(name, None) for name in ("own_accuracy_sd", "worst", "mean")],
        *[(name, "max") for name in ("auc", "val_client_dice_worst")],
        *[(name, "max") for name in ("macro_f1", "val_auroc", "own_macro_f1_worst")],
        *[(name, "min") for name in ("perplexity", "val_calibration_error", "mean_absolute_error_mean")],
        *[(name, "min") for name in ("loss", "train_loss", "deviation_loss", "bits_up", "seconds", "drift")],
        *[
            (name, None)
            for name in (
                "fairness",
                "inaccuracy",
                "accuracy_drop",
                "elbo",
                "macro_f1_sd",
                "r2d2",
                "gradient_cosine",
            )
        ],
    ],
)
def test_which_directions_are_known(metric, known):
    assert direction(metric) == known


@pytest.mark.parametrize(
    ("metric", "options"),
    [
        ("fairness", {}),
        ("inaccuracy", {"scheduler": "asha"}),
    ],
)
def test_a_sweep_asks_for_a_direction_that_is_not_known(metric, options, tmp_path):
    with refused(ASKED.format(metric) + r"mode: max or mode: min.*sweep\.mode=max"):
        tuning.sweep(scored(), {LR: [0.05, 0.3]}, metric=metric, folder=tmp_path / "s", **options)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("metric", "mode", "order"),
    [
        ("fairness", "max", [0.3, 0.1, 0.05]),
        ("inaccuracy", "min", [0.3, 0.1, 0.05]),
        ("fairness", "min", [0.05, 0.1, 0.3]),
    ],
)
def test_the_advice_works(metric, mode, order):
    found = tuning.sweep(scored(), {LR: [0.05, 0.3, 0.1]}, metric=metric, mode=mode, folder=None)
    assert found.table()[LR].tolist() == order
    assert found.best().local.optimizer.lr == order[0]


def test_regimes_ask():
    with refused(ASKED.format("fairness") + r".*regimes\.mode=max"):
        Regimes.from_yaml(EXPERIMENT, ["regimes.metric=fairness"])
    assert Regimes.from_yaml(EXPERIMENT, ["regimes.metric=fairness", "regimes.mode=max"]).block.mode == "max"


def test_a_target_that_is_risen_to():
    table = pd.DataFrame({"round": [0, 10, 20], "loss": [1.0, 0.9, 0.8], "fairness": [0.1, 0.4, 0.8]})
    assert Goal("fairness", 0.6, "max").rounds(table) == pytest.approx(15)
    with refused(ASKED.format("fairness")):
        Goal("fairness", 0.6).rounds(table)


RUNS = {
    name: pd.DataFrame({"round": [0, 1], "loss": [1.0, 0.5], "fairness": [0.1, best], "bits_up": [0, 8]})
    for name, best in (("good", 0.9), ("bad", 0.5))
}


def test_a_comparison_asks():
    with refused(ASKED.format("fairness") + "--mode max or --mode min"):
        compare_cost_to_target(RUNS, "fairness")
    table = compare_cost_to_target(RUNS, "fairness", "max")
    assert table["best"].tolist() == [0.9, 0.5]
    assert table["target"].tolist() == [0.5, 0.5]
    assert "≥" in shown(comparison_table(table, "fairness", "max"))


@pytest.mark.slow
def test_a_study_takes_no_direction_from_the_command():
    said = CliRunner().invoke(app, ["compare", "--rules", "--mode", "max"])
    assert said.exit_code
    assert "evaluation.better" in said.output + str(said.exception)


def test_the_command_takes_the_direction(monkeypatch, tmp_path, capsys):
    monkeypatch.setitem(compare_runs.__globals__, "tables", lambda folders: RUNS)
    compare_runs(["good", "bad"], "fairness", "max", "round", tmp_path / "f.png")
    assert "≥" in capsys.readouterr().out
