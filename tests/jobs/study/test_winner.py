"""Default tables, figures, sweeps and early stops agree with separate runs that are measured in plain PyTorch."""

import numpy as np
import pandas as pd
import pytest
from scipy import stats

import raysim as rs
from tests.jobs.study.families import FAMILIES
from tests.support.commands import call

pytestmark = pytest.mark.slow

SEEDS = 2


class Truth:
    """A family's two variants, their losses [variant, seed, round from 1] by PyTorch, and their study."""

    def __init__(self, family, folder):
        self.family = family
        self.folder = folder
        self.variants = [family.base().replaced({family.field: value}) for value in family.values]
        self.losses = np.array([[self.curve(i, seed) for seed in range(SEEDS)] for i in range(2)])
        self.final = self.losses[:, :, -1]
        assert self.final[1].mean() < self.final[0].mean()
        self.study = rs.Study("s", dict(zip(("worse", "better"), self.variants, strict=True)), SEEDS)
        self.study.run(None)

    def curve(self, i, seed):
        sim = self.variants[i].replaced(seed=seed, checkpoint_every=1, keep_checkpoints="all")
        self.result = sim.run(self.folder / f"{i}-{seed}")
        loaded = sim.load()
        return [self.family.loss(self.result, round, *loaded) for round in range(1, sim.rounds + 1)]


@pytest.fixture(scope="module", params=FAMILIES)
def truth(request, tmp_path_factory):
    return Truth(FAMILIES[request.param], tmp_path_factory.mktemp("runs"))


def first_number(markdown, label):
    return float(markdown.split(f"\n| {label} | ")[1].split()[0].strip("*").removeprefix("<ins>"))


def lines(figure):
    return [
        line.get_ydata()[1:] for line in figure.axes[0].get_lines() if not line.get_label().startswith("_")
    ]


def test_the_table_of_a_study(truth):
    text = truth.study.table("markdown")
    shown = [first_number(text, label) for label in ("worse", "better")]
    assert shown == pytest.approx(truth.final.mean(1), rel=1e-3)  # four digits are printed


def test_the_difference_to_the_baseline(truth):
    first = truth.study.differences().iloc[0]
    interval = stats.ttest_rel(truth.final[1], truth.final[0]).confidence_interval()
    assert (first["low"], first["high"]) == pytest.approx(interval, abs=1e-4)


def test_the_figures_of_a_study(truth):
    for figure in (truth.study.figure(), truth.study.plot()):
        np.testing.assert_allclose(lines(figure), truth.losses.mean(1), rtol=1e-4)


def test_table_and_figure_of_a_run(truth):
    for result in (truth.result, rs.Result.read(truth.result.folder)):
        assert first_number(result.table("markdown"), "1-1") == pytest.approx(truth.final[1, 1], rel=1e-3)
        assert float(repr(result).split("loss ")[1][:5]) == pytest.approx(truth.final[1, 1], abs=2e-3)
        np.testing.assert_allclose(lines(result.plot())[0], truth.losses[1, 1], rtol=1e-4)


def test_the_command_on_folders(truth, tmp_path, blank_figures):
    folders = [str(truth.folder / name) for name in ("0-0", "1-0")]
    files = ["--out", str(tmp_path / "a.png"), "--csv", str(tmp_path / "a.csv")]
    assert call("plot", *folders, *files) == 0
    drawn = pd.read_csv(tmp_path / "a.csv").query("round > 0").iloc[:, -1]
    np.testing.assert_allclose(drawn, truth.losses[:, 0].ravel(), rtol=1e-4)


def test_the_best_of_a_sweep(truth):
    family = truth.family
    whole = family.base().replaced({"evaluation.validation": 0})  # the truth is of the test set
    found = rs.tuning.sweep(whole, {family.field: family.values}, seeds=SEEDS, folder=None)
    assert list(found.table()["trial"]) == [1, 0]
    claimed = float(found.best_yaml().split(" ±")[0].split()[-1])
    assert claimed == pytest.approx(truth.final[1].mean(), rel=1e-4)


def test_the_early_stop(truth):
    """Ask for a gain that the true loss makes in its first rounds only."""
    curve = truth.losses[1, 0]
    gains = -np.diff([truth.study.runs["better"][0][truth.study.headline][0], *curve])
    needed = float(max(0, np.sort(gains)[1:3].mean()))
    stopped = (
        truth.variants[1].replaced(stop=[rs.Stop(patience=1, min_change=needed, validate=False)]).run(None)
    )
    assert stopped.totals["round"] == 1 + np.flatnonzero(gains <= needed)[0]
