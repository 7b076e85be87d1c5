"""Legends of many curves in a figure one column wide, judged by their pixels."""

import itertools

import numpy as np
import pandas as pd
import pytest
from matplotlib import rc_context
from matplotlib.backends.backend_agg import FigureCanvasAgg
from matplotlib.figure import Figure

import raysim as rs
from raysim._report.learning_curves import curves, resize_figure_to_width
from tests.jobs.study.small import EXPERIMENT, made_up
from tests.support.commands import call


def run(i, rows):
    return pd.DataFrame({"round": np.arange(rows), "loss": np.linspace(2, 1 + i / 100, rows)})


def shapes_by_colour(figure):
    """The ink of each entry's line, whatever its colour."""
    figure.set_dpi(150)
    canvas = FigureCanvasAgg(figure)
    canvas.draw()
    ink, shapes = np.asarray(canvas.buffer_rgba())[::-1, :, :3].min(2) < 200, {}
    for line in figure.legends[0].get_lines():
        x, y = line.get_transform().transform(line.get_xydata())[0].round().astype(int)
        shapes.setdefault(line.get_color(), []).append(ink[y - 7 : y + 8, x : x + 52])
    return shapes


@pytest.mark.slow
@pytest.mark.parametrize(("number", "rows", "study"), [(24, 4, True), (60, 40, False)])
def test_entries_differ_and_fit_and_the_panel_keeps_its_size(number, rows, study):
    runs = {f"lr=0.{i}, steps=4": run(i, rows) for i in range(number)}
    with rc_context({"font.size": 8}):
        if study:
            figure = made_up({f"v{i}": [table, table] for i, table in enumerate(runs.values())}).plot(
                labels=list(runs)
            )
        else:
            figure = curves(runs, "loss", ["round"])
        shapes = shapes_by_colour(resize_figure_to_width(figure, 3.3))
    assert sum(map(len, shapes.values())) == number
    for alike in shapes.values():
        assert all((a != b).sum() > 0.15 * (a | b).sum() for a, b in itertools.combinations(alike, 2))
    legend, panel = figure.legends[0].get_window_extent(), figure.axes[0].get_tightbbox()
    assert 0 <= legend.x0 < legend.x1 <= figure.bbox.width
    assert 0 <= legend.y0 < legend.y1 <= panel.y0
    assert 1.4 < figure.axes[0].bbox.height / figure.dpi < 2.2


def test_a_long_label_gets_several_lines():
    long = "learning rate 0.1, server learning rate 0.03, batch size 16, momentum 0.9"
    figure = resize_figure_to_width(curves({long: run(0, 3), "b": run(1, 3)}, "loss", ["round"]), 3.3)
    assert figure.legends[0].get_window_extent().width <= figure.bbox.width
    assert figure.legends[0].get_texts()[0].get_text().split() == long.split()


@pytest.mark.slow
def test_all_seeds_of_many_variants_look_different(tmp_path, monkeypatch, blank_figures):
    """There are ten colours, so the eleventh variant shares one with the seeds of the first."""
    sim, saved = rs.Simulation.from_yaml(EXPERIMENT).replaced(rounds=1), []
    variants = {f"v{i}": sim.replaced({"local.optimizer.lr": 0.01 * (i + 1)}) for i in range(11)}
    rs.Study("s", variants, seeds=2).run(tmp_path)
    save = Figure.savefig
    monkeypatch.setattr(Figure, "savefig", lambda it, file, **_: (saved.append(it), save(it, file)))
    assert call("plot", *map(str, sorted(tmp_path.glob("v*-?"))), "--out", str(tmp_path / "all.png")) == 0
    looks = [(line.get_color(), line.get_marker()) for line in saved[0].legends[0].get_lines()]
    assert len(set(looks)) == 22
    assert looks[0][0] == looks[1][0]  # the seeds of one variant


def test_a_run_that_explodes_does_not_flatten_the_others():
    runs = {"sound": run(0, 5), "exploded": run(0, 5).assign(loss=[2, 1e3, 1e10, 1e30, np.nan])}
    panel = curves(runs, "loss", ["round"]).axes[0]
    low, high = panel.get_ylim()
    assert 0.9 < low < 1 < 2 < high < 2.2
    assert "up to 1e+30" in panel.get_title("right")
    assert [line.get_ydata()[0] for line in panel.lines if line.get_marker() == "X"] == [high]
    assert curves(runs, "loss", ["round"], ylim=(None, None)).axes[0].get_ylim()[1] > 1e30
