"""Parallel coordinates: where lines cross the axes, in which order and colours they lie."""

import math

import numpy as np
import pytest
from matplotlib import colormaps
from matplotlib.collections import LineCollection

from raysim import tuning
from raysim.tuning import Sweep
from tests.tuning.fakes import ended, stored_sweep
from tests.tuning.parts import LR, tiny

STEPS, RULE = "local.steps", "rule"
SPACES = {
    LR: {"log_uniform": [0.01, 1.0]},
    STEPS: [1, 2, 4],
    RULE: ["Averaging", {"name": "FedProx", "mu": 0.1}],
}
PROX = "FedProx(mu=0.1)"


@pytest.fixture
def drawn(tmp_path):
    def draw(values, losses):
        """The panel, and the lines in it, of configurations that came to these losses; NaN for one that diverged."""
        runs = [
            ended(
                i,
                dict(zip(SPACES, point, strict=True)),
                [{"round": 0, "loss": 2.0}, {"round": 3, "loss": loss}],
                "diverged" if math.isnan(loss) else "finished",
            )
            for i, (point, loss) in enumerate(zip(values, losses, strict=True))
        ]
        figure = stored_sweep(tmp_path, SPACES, runs).figure(parallel=True)
        figure.draw_without_rendering()
        panel = figure.axes[0]
        return panel, {
            each.get_label(): each for each in panel.collections if isinstance(each, LineCollection)
        }

    return draw


def heights(lines):
    return np.array([segment[:, 1] for segment in lines.get_segments()])


def sound(lines):
    return next(found for name, found in lines.items() if name != "diverged or failed")


@pytest.mark.slow
def test_each_line_crosses_the_axes_at_its_values(drawn):
    values = [(0.01, 1, "Averaging"), (0.1, 2, PROX), (1.0, 4, PROX)]
    panel, lines = drawn(values, [0.3, 0.2, 0.1])
    worst, middle, best = heights(sound(lines))
    assert (
        (worst[0] + best[0]) / 2 == pytest.approx(middle[0]) == pytest.approx(0.5)
    )  # logarithmic, as the space is
    assert worst[1] < middle[1] < best[1]
    assert worst[2] < middle[2] - 0.5
    assert [text.get_text() for text in panel.get_xticklabels()] == ["learning rate", "local steps", "rule"]
    words = [
        [text.get_text() for text in axis.get_yticklabels()]
        for axis in panel.figure.axes
        if axis is not panel
    ]
    assert sorted(words[2]) == ["Averaging", PROX]
    assert sorted(words[1]) == ["1", "2", "4"]


def test_better_ones_lie_over_worse_ones_in_their_colours_and_the_best_is_named(drawn):
    values = [(0.1, 1, PROX), (0.2, 1, PROX), (0.4, 1, PROX)]
    panel, lines = drawn(values, [0.5, 0.1, 0.9])
    assert sound(lines).get_array().tolist() == [0.9, 0.5, 0.1]
    assert sound(lines).get_colors()[-1] == pytest.approx(colormaps["viridis"](1.0))
    assert panel.lines[0].get_label() == f"best: learning rate = 0.2, local steps = 1, rule = {PROX}, 0.1000"
    top = panel.lines[-1]
    assert top.get_ydata().tolist() == heights(sound(lines))[-1].tolist()
    assert top.get_zorder() >= sound(lines).get_zorder()


def test_lines_that_share_a_value_lie_side_by_side_the_best_above(drawn):
    values = [(0.1, 1, PROX), (0.2, 1, PROX), (0.4, 1, PROX), (0.5, 4, PROX)]
    _, lines = drawn(values, [0.1, 0.3, 0.2, 0.4])
    four, *ones = heights(sound(lines))[:, 1]
    assert ones == sorted(ones)  # from the worst to the best
    assert 0.05 < max(ones) - min(ones) < 0.2 * (four - max(ones))
    assert np.mean(ones) == pytest.approx(ones[1])


@pytest.mark.slow
def test_what_diverged_is_grey_and_below(drawn):
    values = [(0.1, 1, PROX), (1.0, 4, "Averaging")]
    _, lines = drawn(values, [0.5, math.nan])
    assert len(heights(lines["diverged or failed"])) == 1
    assert len(heights(sound(lines))) == 1
    order = list(lines)
    assert order.index("diverged or failed") == 0
    _, lines = drawn(values, [math.nan, math.nan])
    assert len(heights(lines["diverged or failed"])) == 2


@pytest.mark.slow
def test_a_real_sweep_with_a_field_that_never_varies(tmp_path):
    over = {LR: [0.1, 1e20], STEPS: [2], "cohort": [None, 2], "local.shuffle": [True, False]}
    found = tuning.sweep(tiny(rounds=1, name=r"is no formula: $\foo$"), over, folder=tmp_path / "s")
    found.figure(parallel=True).savefig(tmp_path / "f.png")
    assert len(Sweep.read(tmp_path / "s").figure(parallel=True).axes) == 1 + 4 + 1
