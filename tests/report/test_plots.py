"""Learning curves: numbers, axes with units, and users' names as they are."""

import html
import io
import math
import re
import warnings

import matplotlib as mpl
import numpy as np
import pandas as pd
import pytest

from raysim._core.plugin import ConfigError
from raysim._report.learning_curves import curves, escape_for_matplotlib, plot_run_overview
from tests.report.drawn import drawn


def metrics(losses, accuracy=True):
    """A run's metrics."""
    i, loss = np.arange(len(losses)), np.array(losses)
    table = {
        "round": 10 * i,
        "loss": loss,
        "bits_up": 8e6 * i,
        "seconds": 300.0 * i,
        "client_updates": 20000 * i,
    }
    table["train_loss"] = np.where(i > 0, loss / 2, np.nan)
    return pd.DataFrame(table | ({"accuracy": i / len(losses)} if accuracy else {}))


def test_one_panel_for_each_quantity_with_units():
    runs = {"a": metrics([2.0, 1.0, 0.5]), "b": metrics([2.0, 1.5, 1.2])}
    figure = curves(runs, "loss", ["round", "bits_up", "seconds", "client_updates"])
    units = ["communication rounds", "uplink, MB", "wall time, min", "client updates, thousands"]
    assert [p.get_xlabel() for p in figure.axes] == units
    assert figure.axes[0].get_ylabel() == "test loss"
    assert figure.axes[1].get_ylabel() == ""
    assert {p.get_yscale() for p in figure.axes} == {"linear"}
    line = figure.axes[1].get_lines()[0]
    assert np.allclose(line.get_xdata(), [0, 1, 2])
    assert np.allclose(line.get_ydata(), [2.0, 1.0, 0.5])
    assert [text.get_text() for text in figure.legends[0].get_texts()] == ["a", "b"]
    drawn(figure)


def test_a_loss_over_more_than_a_decade_is_logarithmic_in_plain_numbers():
    panel = curves({"a": metrics([2.0, 0.3, 0.1])}, "loss", ["round"]).axes[0]
    assert panel.get_yscale() == "log"
    assert panel.yaxis.get_major_formatter()(0.2) == "0.2"
    zero = curves({"a": metrics([2.0, 0.3, 0.0])}, "loss", ["round"]).axes[0]
    assert zero.get_yscale() == "linear"


def test_accuracy_is_in_percent_and_linear():
    panel = curves({"a": metrics([2.0] * 40)}, "accuracy", ["round"]).axes[0]
    assert panel.get_ylabel() == "test accuracy, %"
    assert panel.get_yscale() == "linear"
    assert panel.get_lines()[0].get_ydata()[-1] == pytest.approx(97.5)


@pytest.mark.parametrize(("metric", "against"), [("f1", ["round"]), ("loss", ["round", "bits"])])
def test_an_unknown_column_is_refused_with_those_there_are(metric, against):
    with pytest.raises(ConfigError, match=r"Run a .*'(f1|bits)'.*round, loss, bits_up"):
        curves({"a": metrics([2.0, 1.0])}, metric, against)


def test_a_run_without_metrics_is_refused():
    with pytest.raises(ConfigError, match="none yet"):
        curves({"a": pd.DataFrame()}, "loss", ["round"])


def test_a_diverged_run_ends_in_a_cross():
    figure = curves({"a": metrics([2.0, 1.0, math.nan])}, "loss", ["round"])
    panel = figure.axes[0]
    assert [text.get_text() for text in panel.texts] == ["diverged"]
    assert list(panel.get_lines()[1].get_xdata()) == [10.0]
    drawn(figure)


def test_overview_shows_both_losses_and_accuracy():
    figure = plot_run_overview({"quickstart-1": metrics([2.0, 1.0, 0.5])})
    loss, accuracy = figure.axes
    assert (loss.get_ylabel(), accuracy.get_ylabel()) == ("loss", "test accuracy, %")
    assert sorted(len(line.get_xdata()) for line in loss.get_lines()) == [2, 3]
    assert figure.get_suptitle() == ""
    drawn(figure)


def test_overview_without_accuracy_is_one_panel():
    assert len(plot_run_overview({"a": metrics([2.0, 1.0], accuracy=False)}).axes) == 1


def test_more_runs_than_colours_differ_in_style():
    runs = {f"run {i}": metrics([2.0, 1.0 + i]) for i in range(13)}
    figure = curves(runs, "loss", ["round"])
    looks = {(line.get_color(), line.get_linestyle()) for line in figure.axes[0].get_lines()}
    assert len(looks) == 13
    drawn(figure)


# ---- names ---------------------------------------------------------------------------------------------------------

NAMES = [
    "price $_$", "$x$ and $y$", r"a\$b", r"\frac", "100 % {0} {name}", "<b>bold</b> & more", "año, λ = 1", "=1+1", "-1",
    "a_b^c~d#e", "_hidden",
]  # fmt: skip


def text_of(figure):
    """All text in a figure, as its SVG file has it."""
    file = io.StringIO()
    with mpl.rc_context({"svg.fonttype": "none"}), warnings.catch_warnings():
        warnings.simplefilter("error")
        figure.savefig(file, format="svg")
    return html.unescape(re.sub(r"<!--.*?-->", "", file.getvalue(), flags=re.S))


def test_a_users_name_is_shown_as_it_is_in_legends():
    legend = text_of(curves(dict.fromkeys(NAMES, metrics([2.0, 1.0])), "loss", ["round"]))
    assert [name for name in NAMES if f"{name}</text>" not in legend] == []


def test_long_names_leave_room_for_the_curves():
    assert escape_for_matplotlib("two\r\nlines\tand a tab") == "two lines and a tab"
    ends = [escape_for_matplotlib("x" * 300 + end) for end in ("lr=0.1", "lr=0.2")]
    assert ends[0] != ends[1]
    assert max(map(len, ends)) < 100
    figure = curves({f"{'x' * 300}{i}": metrics([2.0, 1.0]) for i in range(3)}, "loss", ["round"])
    text_of(figure)  # a warning would say that no room is left
    assert figure.axes[0].get_position().width > 0.5


def test_a_formula_that_is_added_to_a_figure_stays_one():
    figure = plot_run_overview({"a": metrics([2.0, 1.0])})
    figure.axes[0].set_title(r"$\alpha = 1$")
    assert "α" in text_of(figure)


def language_model(end):
    """A loss that falls from 10.8 to about 4 within a tenth of the run, and then slowly to its end."""
    table = metrics([10.8, 5.5, *np.linspace(4.0, end, 19)])
    times = {"sim_seconds_at_2.5Gbit": 60.0 * table["round"], "sim_seconds": 3600.0 * table["round"]}
    return table.assign(perplexity=np.exp(table["loss"]), tokens_seen=1e8 * table["round"], **times)


@pytest.mark.parametrize("metric", ["loss", "perplexity"])
def test_the_start_does_not_flatten_the_end(metric):
    runs = {"a": language_model(3.3), "b": language_model(3.2)}
    panel = drawn(curves(runs, metric, ["tokens_seen"])).axes[0]
    (low, high), ends = panel.get_ylim(), [table[metric].iloc[-1] for table in runs.values()]
    assert low < ends[1] < runs["a"][metric].iloc[2] < high
    assert ends[0] - ends[1] > 0.05 * (high - low)
    assert f"up to {'10.8' if metric == 'loss' else '49,021'}" in panel.get_title("right")
    whole = curves(runs, metric, ["tokens_seen"], ylim=(None, None)).axes[0]
    assert whole.get_ylim()[1] > runs["a"][metric].iloc[0]


def test_a_run_that_does_not_learn_stays_in_the_figure():
    runs = {"a": language_model(3.3), "stuck": metrics([10.8] * 21)}
    assert curves(runs, "loss", ["round"]).axes[0].get_ylim()[1] > 10.8


def test_tokens_long_times_and_any_other_column_have_labels():
    runs = {"a": language_model(3.3).assign(consensus_distance=0.1)}
    figure = curves(runs, "consensus_distance", ["tokens_seen", "sim_seconds", "sim_seconds_at_2.5Gbit"])
    assert figure.axes[0].get_ylabel() == "consensus distance"
    labels = ["tokens, billions", "simulated time, days", "simulated time at 2.5 Gbit/s, h"]
    assert [panel.get_xlabel() for panel in figure.axes] == labels
