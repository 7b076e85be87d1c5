"""Figures of clients: partitions with few and many clients, with and without labels; a timeline."""

import numpy as np
import pandas as pd
import pytest

from raysim._core.interfaces import Dataset
from raysim._core.losses import CrossEntropy, SquaredError
from raysim._report.figures.client_figures import (
    draw_client_metrics,
    draw_device_distributions,
    draw_partition,
    draw_round_diagnostics,
    draw_timeline,
)
from tests.report.drawn import drawn


def labelled(n, classes):
    x, y = np.zeros((n, 1), np.float32), np.arange(n) % classes
    return Dataset(x, y, x, y, loss=CrossEntropy(), outputs=classes)


def heights(axes):
    """Top of the highest bar over each client."""
    tops = {}
    for bar in axes.patches:
        place = round(bar.get_x() + bar.get_width() / 2)
        tops[place] = max(tops.get(place, 0), bar.get_y() + bar.get_height())
    return [tops[place] for place in sorted(tops)]


def test_few_clients_are_all_shown_with_their_sizes():
    shards = [np.arange(30), np.arange(30, 35), np.arange(35, 100)]
    figure = drawn(draw_partition(labelled(100, 4), shards))
    (axes,) = figure.axes
    assert heights(axes) == [30, 5, 65]
    assert axes.get_xlabel() == "client"
    assert axes.get_ylabel() == "training examples"
    assert [text.get_text() for text in axes.get_legend().get_texts()] == ["3", "2", "1", "0"]


@pytest.mark.slow
def test_many_clients_are_sampled_beside_a_histogram():
    shards = np.array_split(np.arange(5000), 700)
    figure = drawn(draw_partition(labelled(5000, 10), shards))
    bars, sizes = figure.axes
    assert len(heights(bars)) == 60
    np.testing.assert_allclose(heights(bars), 1)
    assert sum(bar.get_height() for bar in sizes.patches) == 700


@pytest.mark.slow
@pytest.mark.parametrize("sizes", [[1] * 100, [0, 10_000] + [1] * 80])
def test_every_client_is_in_the_histogram(sizes):
    shards = np.split(np.arange(sum(sizes)), np.cumsum(sizes)[:-1])
    figure = drawn(draw_partition(labelled(sum(sizes), 3), shards))
    assert sum(bar.get_height() for bar in figure.axes[1].patches) == len(sizes)


@pytest.mark.slow
def test_many_labels_lie_on_a_colour_scale():
    figure = drawn(draw_partition(labelled(1000, 100), np.array_split(np.arange(1000), 5)))
    bars, scale = figure.axes
    assert bars.get_legend() is None
    assert scale.get_ylabel() == "label"


@pytest.mark.parametrize("clients", [1, 100])
def test_without_labels_sizes_are_drawn(clients):
    y = np.zeros((300, 1), np.float32)
    data = Dataset(y, y, y, y, loss=SquaredError(), outputs=1)
    figure = drawn(draw_partition(data, np.array_split(np.arange(300), clients)))
    assert len(figure.axes) == 1


def test_a_timeline_has_a_row_per_client_and_a_line_per_change():
    spans = [("receives", 7, 0.0, 1.0), ("computes", 7, 1.0, 3.0), ("computes", 2, 0.0, 2.0)]
    figure = drawn(draw_timeline(spans, [3.0, 4.0], "pay $_$"))
    (axes,) = figure.axes
    assert [label.get_text() for label in axes.get_yticklabels()] == ["2", "7"]
    assert sorted(bar.get_width() for bar in axes.patches) == [1.0, 2.0, 2.0]
    assert len(axes.collections[0].get_segments()) == 2


def test_no_figure_shows_the_name_of_its_run():
    from matplotlib.text import Text

    columns = {"examples": [5, 9], "train_loss": 1.0, "server_loss": 1.0, "hostile": False, "unseen": False}
    clients = pd.DataFrame({"round": 3, **columns})
    figures = [
        draw_timeline([("computes", client, 0.0, 2.0) for client in range(40)], [3.0], "fedavg-1"),
        draw_device_distributions({"speed": np.array([1.0, 2.0])}, np.empty(0), np.empty(0), "fedavg-1"),
        draw_client_metrics(clients, "loss", "fedavg-1"),
        draw_round_diagnostics(clients, "fedavg-1"),
    ]
    texts = {text.get_text() for figure in figures for text in figure.findobj(Text)}
    assert not [text for text in texts if "fedavg" in text]
    assert {"30 of 40 clients", "round 3: 2 clients"} <= texts
