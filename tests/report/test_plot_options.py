"""Scales, limits and labels of learning curves, in Python and on the command line; ticks and colours of all of them."""

import itertools
import shutil

import numpy as np
import pandas as pd
import pytest
from matplotlib.figure import Figure

import raysim as rs
from raysim._report.learning_curves import curves, resize_figure_to_width
from tests.support.commands import call

STUDY = """
data: {name: Logistic, clients: 3, dimension: 4, examples: 12, test: 20}
partition: {name: IID, clients: 3}
model: Linear
local: {optimizer: {name: SGD, lr: 0.1}, steps: 1, batch_size: 4}
rounds: 3
study: {seeds: 2, variants: {slow: {local.optimizer.lr: 0.01}, plain: {}, fast: {local.optimizer.lr: 0.5}}}
"""


def run(rounds, first=2.0, last=0.5):
    steps = np.linspace(0, rounds, 11).round()
    loss, accuracy = np.geomspace(first, last, 11), np.linspace(0.1, 0.9, 11)
    return pd.DataFrame({"round": steps, "bits_up": steps * 8e6, "loss": loss, "accuracy": accuracy})


def tick_labels(axis):
    low, high = sorted(axis.get_view_interval())
    ticks = [*axis.get_major_ticks(), *axis.get_minor_ticks()]
    shown = [tick for tick in ticks if tick.label1.get_text() and low <= tick.get_loc() <= high]
    return [tick.label1 for tick in sorted(shown, key=lambda tick: tick.get_loc())]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rounds", "losses", "inches", "options"),
    [
        ((10, 200), (2, 0.5), 10, {}),
        ((10, 200), (2, 0.01), 5.3, {}),
        ((3000, 90_000), (2e3, 9), 2.0, {}),
        ((10, 10**7), (1e30, 1e-30), 3.3, {}),
        ((400_000, 500_000), (2, 0.5), 2.5, {}),
        ((100, 130), (2.3, 2.2), 3.3, {"xscale": "log", "yscale": "log"}),
        ((10, 10**5), (2, 1e-6), 3.3, {"ylim": (0.3, 0.9)}),
    ],
    ids=str,
)
def test_every_axis_has_two_labels_or_more_and_none_touches_another(rounds, losses, inches, options):
    runs = {str(number): run(number, *losses) for number in rounds}
    figure = resize_figure_to_width(curves(runs, "loss", ["round", "bits_up"], **options), inches)
    figure.draw_without_rendering()
    for axis in (figure.axes[0].xaxis, figure.axes[0].yaxis, figure.axes[1].xaxis):
        labels = tick_labels(axis)
        assert len({label.get_text() for label in labels}) == len(labels) >= 2
        assert not any(a.overlaps(b) for a, b in itertools.pairwise(t.get_window_extent() for t in labels))


def test_limits_are_values_of_the_column_and_labels_stay_text():
    texts = {"xlabel": "sent", "ylabel": "$a$ right", "title": "Both", "labels": ["one", "two"]}
    runs = {"a": run(10), "b": run(200)}
    figure = curves(runs, "accuracy", ["bits_up"], xscale="linear", xlim=(0, 8e8), ylim=(0.5, None), **texts)
    [panel] = figure.axes
    assert (panel.get_xscale(), panel.get_xlim(), panel.get_ylim()[0]) == ("linear", (0, 100), 50)  # MB and %
    assert (panel.get_xlabel(), panel.get_ylabel(), figure.get_suptitle()) == ("sent", r"\$a\$ right", "Both")
    assert [text.get_text() for text in figure.legends[0].get_texts()] == ["one", "two"]
    assert curves({"a": run(10, 2, 0.01)}, "loss", ["round"], ylim=(0, 1)).axes[0].get_yscale() == "linear"


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"yscale": "logarithmic"}, "'linear' or 'log'"),
        ({"ylim": (1, 0)}, "a lower and a higher"),
        ({"ylim": 1}, "a lower and a higher"),
        ({"ylim": (50, 100)}, "accuracy is between 0.1 and 0.9"),
        ({"ylim": (0, 1), "yscale": "log"}, "above 0"),
        ({"xlim": (0, 5)}, "bits_up and round"),
        ({"labels": ["a", "b"]}, "one label for each"),
        ({"scale": "log"}, "Known: xscale"),
    ],
)
def test_options_that_do_not_fit_are_refused(options, words):
    with pytest.raises(rs.ConfigError, match=words):
        curves({"a": run(10)}, "accuracy", ["round", "bits_up"], **options)


def test_a_logarithmic_axis_does_not_hide_negative_values():
    with pytest.raises(rs.ConfigError, match="positive"):
        curves({"a": run(10).assign(loss=np.linspace(-1, 1, 11))}, "loss", ["round"], yscale="log")


@pytest.fixture
def study(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "s.yaml").write_text(STUDY)
    return rs.Study.from_yaml(STUDY, name="s").run()


@pytest.fixture
def drawn(monkeypatch, blank_figures):
    """Runs a command, and returns the figure that it saved."""
    saved, save = [], Figure.savefig
    monkeypatch.setattr(
        Figure, "savefig", lambda f, *more, **named: (saved.append(f), save(f, *more, **named))
    )

    def command(*words):
        assert call(*words, "--out", f"{len(saved)}.png") == 0
        return saved[-1]

    return command


def colours(figure):
    return {line.get_label(): line.get_color() for line in figure.axes[0].lines}


@pytest.mark.slow
def test_a_variant_has_one_colour_in_every_figure(study, drawn):
    own = colours(study.plot())
    assert len(set(own.values())) == 3
    assert colours(drawn("compare", "s.yaml")) == own
    shutil.copytree("runs/s/slow-0", "other", ignore=shutil.ignore_patterns("study_variant.json"))
    for command in ("compare", "plot"):
        figure = drawn(command, "other", "runs/s/fast-0", "runs/s/fast-1", "runs/s/slow-1")
        fast, slow = own["fast"], own["slow"]
        assert colours(figure) == {"other": own["plain"], "fast-0": fast, "fast-1": fast, "slow-1": slow}
        assert len({(line.get_color(), line.get_linestyle()) for line in figure.axes[0].lines}) == 4
    for seed in (0, 1):
        shutil.rmtree(f"runs/s/slow-{seed}")
    assert colours(drawn("compare", "s.yaml", "--ended")) == {name: own[name] for name in ("plain", "fast")}


@pytest.mark.slow
def test_studies_and_commands_take_the_options_and_say_what_a_band_is(study, drawn):
    words = ["--against", "round", "--yscale", "log", "--ylim", "0.2,3", "--xlim", "1,", "--ylabel", "error"]
    figures = [
        study.plot(yscale="log", ylim=(0.2, 3), xlim=(1, None), ylabel="error"),
        drawn("compare", "s.yaml", "--metric", "loss", "--width", "6in", *words),
        drawn("compare", "runs/s/fast-0", "runs/s/slow-0", *words),
        drawn("plot", "runs/s/fast-0", *words),
    ]
    for panel in (figure.axes[0] for figure in figures):
        found = panel.get_yscale(), panel.get_ylim(), panel.get_xlim()[0], panel.get_ylabel()
        assert found == ("log", (0.2, 3), 1, "error")
    for figure in figures[:2]:
        assert "2 seeds; band: minimum to maximum" in figure.legends[0].get_title().get_text()
    losses = np.array([table["loss"] for table in study.runs["slow"]])
    band = figures[0].axes[0].collections[0].get_paths()[0].vertices[:, 1]
    assert set(band) == {*losses.min(0), *losses.max(0)}
    assert call("plot", "runs/s/fast-0", "--ylim", "3") == 2
    assert call("plot", "--partition", "runs/s/fast-0", "--ylim", "0,3") == 2
