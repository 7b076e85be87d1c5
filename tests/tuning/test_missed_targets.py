"""Sweeps for what gets to a target first, where some seeds or all of them never get there."""

import math

import pytest

from raysim import tuning
from raysim.tuning import Regimes
from tests.support.commands import call
from tests.tuning.fakes import EXPERIMENT, ended, laws, stored_sweep
from tests.tuning.parts import LR, TEXT, refused, shown, tiny

OPTIONS = {"metric": "client_updates", "at": {"accuracy": 0.87}, "seeds": 3}


def run_of(trial, seed, *accuracies, status="finished"):
    rows = [
        {"round": i, "loss": 1.0, "accuracy": a, "client_updates": 10 * i} for i, a in enumerate(accuracies)
    ]
    return ended(trial, {LR: trial + 1.0}, rows, status, seed)


def group(trial, *runs):
    return [run_of(trial, seed, *accuracies) for seed, accuracies in enumerate(runs)]


LATE, SOON, NEAR, FAR = (0.1, 0.5, 0.6, 0.9), (0.1, 0.88), (0.1, 0.85, 0.8), (0.1, 0.4, 0.3)
RUNS = [
    *group(0, FAR, FAR, FAR),
    *group(1, SOON, SOON, NEAR),
    *group(2, LATE, LATE, LATE),
    *group(3, NEAR, NEAR, NEAR),
    *group(4, SOON, NEAR, NEAR),
    *[run_of(5, seed, 0.1, math.nan, status="diverged") for seed in range(3)],
]


@pytest.fixture
def swept(tmp_path):
    """Reads the sweep in which only some of the trials have run."""
    return lambda *trials: stored_sweep(
        tmp_path,
        {LR: [i + 1.0 for i in range(6)]},
        [run for run in RUNS if run["trial"] in trials],
        **OPTIONS,
    )


def test_more_seeds_there_come_first_then_how_near_the_others_came(swept):
    """All three late, two of three soon, one of three; then those that came to 85 %, to 40 %, and to nothing."""
    found = swept(*range(6))
    table = found.table()
    assert table["trial"].tolist() == [2, 1, 4, 3, 0, 5]
    assert table["client_updates"].tolist()[:3] == [30, 10, 10]
    assert table["client_updates"].isna().tolist() == [False] * 3 + [True] * 3
    assert table["missed"].tolist() == [0, 1, 2, 3, 3, 0]
    said = shown(found.printed())
    for words in ("2 of 3 seeds reached it", "not reached", "diverged"):
        assert words in said


def test_the_best_of_those_that_only_some_seeds_reach(swept):
    sweep = swept(0, 1, 3, 4)
    assert sweep.best().local.optimizer.lr == 2
    assert "1 of 3 seeds never reached" in sweep.best_yaml()


def test_nothing_got_there(swept):
    sweep = swept(0, 3)
    with refused(r"87.* 85.*rounds") as said:
        sweep.best()
    assert "diverge" not in str(said.value)


@pytest.mark.parametrize(
    ("trials", "means", "crosses", "words"),
    [
        ((0, 1, 2, 3, 4, 5), {2: 10, 3: 30, 5: 10}, [1, 4, 6], "diverged or target missed"),
        ((0, 3), {}, [1, 4], "target missed"),
        ((3, 5), {}, [4, 6], "diverged or target missed"),
    ],
)
def test_the_figure_has_crosses_for_missed_targets(swept, trials, means, crosses, words):
    (panel,) = swept(*trials).figure().axes
    assert dict(panel.lines[0].get_xydata()) == means
    assert [x for line in panel.lines if line.get_marker() == "X" for x in line.get_xdata()] == crosses
    assert words in [text.get_text() for text in panel.figure.legends[0].get_texts()]


@pytest.mark.parametrize(("trials", "grey"), [((0, 1, 2, 3, 4, 5), 3), ((0, 3), 2), ((3, 5), 2)])
def test_parallel_coordinates_have_grey_lines_for_missed_targets(swept, trials, grey):
    figure = swept(*trials).figure(parallel=True)
    (lost,) = [lines for lines in figure.axes[0].collections if "target missed" in lines.get_label()]
    assert len(lost.get_paths()) == grey
    assert lost.get_label() in [text.get_text() for text in figure.legends[0].get_texts()]


@pytest.mark.slow
def test_by_command(blank_figures, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "t.yaml").write_text(TEXT)
    options = ["sweep.metric=client_updates", "sweep.at={accuracy: 0.999}"]
    assert call("sweep", "t.yaml", *options) == 3
    said = capsys.readouterr()
    assert "diverged" not in said.out + said.err
    assert "No run reached validation accuracy ≥ 99.9" in said.out
    some = tuning.sweep(
        tiny(), {LR: [0.001, 0.5]}, folder=tmp_path / "s", **OPTIONS | {"at": {"accuracy": 0.3}}
    )
    assert some.best().local.optimizer.lr == 0.5


@pytest.mark.slow
def test_a_probe_whose_target_one_seed_never_reaches(monkeypatch):
    """Seed 0 gets there with any step size, seed 1 with none: that is not "no step size reached the target"."""
    laws(monkeypatch, lambda s: 20.0 if s.seed == 0 else math.inf)
    found = Regimes.from_yaml(EXPERIMENT, ["regimes.values=[1,2]", "regimes.max_rounds=40"]).run()
    assert found.table()["lr"].isna().all()
    assert "1 of 2 seeds" in shown(found.printed())
    assert "all 2 seeds" in found.text()
