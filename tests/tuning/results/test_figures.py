"""A sweep's figures: a bad configuration among good ones, words on the axes, and 0 on a logarithmic axis."""

import numpy as np
import pytest
from matplotlib.text import Text

import raysim as rs
from raysim._report.job_report_data import JobReport
from tests.tuning.fakes import configurations, ended, stored_sweep
from tests.tuning.parts import LR, tiny

pytestmark = pytest.mark.slow

MU, STEPS, RANGE = "rule.mu", "local.steps", {"log_uniform": [0.01, 1]}
GRID, CLOUD = {LR: [0.1, 0.2, 0.4], STEPS: [1, 2]}, {LR: RANGE, MU: RANGE}
RESULTS = {"loss": [0.30, 0.31, 0.32, 0.33, 0.34, 2.2], "accuracy": [0.96, 0.95, 0.94, 0.93, 0.92, 0.1]}


@pytest.fixture
def drawn(tmp_path):
    def draw(parallel, over, metric="loss", samples=None, mus=None):
        """The figure of six configurations, of which the last is bad."""
        experiment = tiny(rule=rs.rules.FedProx(mu=0.1))
        points = configurations(over, experiment, samples=samples)
        runs = [
            ended(
                i,
                point | ({MU: mus[i]} if mus else {}),
                [{"round": 0, "loss": 2.3}, {"round": 3, metric: value}],
            )
            for i, (point, value) in enumerate(zip(points, RESULTS[metric], strict=True))
        ]
        figure = stored_sweep(tmp_path, over, runs, experiment, metric=metric, samples=samples).figure(
            parallel
        )
        figure.draw_without_rendering()
        words = " ".join(text.get_text() for text in figure.findobj(Text))
        assert not any(path in words for path in ("lr", "rule.", "local."))
        return figure

    return draw


@pytest.mark.parametrize(
    ("parallel", "over", "samples", "metric"),
    [
        (False, GRID, None, "loss"),
        (False, GRID, None, "accuracy"),
        (False, CLOUD, 6, "loss"),
        (True, GRID, None, "accuracy"),
    ],
)
def test_good_ones_have_different_colours_and_the_bar_has_a_tip(drawn, parallel, over, samples, metric):
    panel = drawn(parallel, over, metric, samples).axes[0]
    [coloured] = [thing for thing in (*panel.images, *panel.collections) if thing.colorbar]
    colours = coloured.to_rgba(np.sort(np.ravel(coloured.get_array())))
    assert np.abs(np.diff(colours, axis=0)).sum(1).min() > 0.2
    assert coloured.colorbar.extend == {"loss": "max", "accuracy": "min"}[metric]


@pytest.mark.parametrize(
    ("over", "samples", "metric"),
    [
        ({LR: RANGE}, 6, "accuracy"),
        ({LR: RANGE, STEPS: [1, 2]}, 3, "loss"),
        (GRID | {MU: [0.1]}, None, "loss"),
    ],
)
def test_good_ones_fill_the_axis_and_the_bad_one_is_a_triangle(drawn, over, samples, metric):
    panel = drawn(False, over, metric, samples).axes[0]
    assert np.ptp(panel.get_ylim()) < 2 * {"loss": 0.04, "accuracy": 4}[metric]
    tip, note = {"loss": ("^", "up to 2.2"), "accuracy": ("v", "down to 10")}[metric]
    assert sum(len(line.get_xdata()) for line in panel.lines if line.get_marker() == tip) == 1
    assert note in panel.figure.legends[0].get_title().get_text()


@pytest.mark.parametrize(
    ("parallel", "over", "panel", "axis"),
    [(False, {MU: RANGE}, 0, 0), (False, CLOUD, 0, 1), (True, CLOUD, 2, 1)],
)
def test_zero_and_values_beyond_a_logarithmic_range_have_their_places(drawn, parallel, over, panel, axis):
    mus = [0.0, 1e-4, 1e-3, 0.01, 1.0, 30.0]
    panel = drawn(parallel, over, samples=6, mus=mus).axes[panel]
    points = np.ones((len(mus), 2))
    points[:, axis] = mus
    shares = (panel.transScale + panel.transLimits).transform(points)[:, axis]
    assert 0 < shares[0] < shares[-1] < 1
    assert np.diff(shares).min() > 0.1
    assert shares[2] - shares[1] == pytest.approx(shares[3] - shares[2])
    assert (panel.xaxis, panel.yaxis)[axis].get_ticklabels()[0].get_text() == "0"


def test_a_stored_report_draws_the_figure_with_its_marks(tmp_path):
    endings = [(0.9, "stopped"), (0.4, "finished"), (0.5, "finished"), (float("nan"), "diverged")]
    runs = [
        ended(i, {LR: i + 1.0}, [{"round": 0, "loss": 2.3}, {"round": 3, "loss": loss}], status)
        for i, (loss, status) in enumerate(endings)
    ]
    found = stored_sweep(tmp_path, {LR: [1.0, 2.0, 3.0, 4.0]}, runs, scheduler="asha")
    for figure in (found.figure(), JobReport.from_json(found.report().to_json()).figure()):
        marks = {
            (line.get_marker(), line.get_markerfacecolor() == "white"): list(line.get_xdata())
            for line in figure.axes[0].lines
            if len(line.get_xdata())
        }
        assert marks == {("o", False): [1, 2, 3], ("o", True): [1], ("*", False): [2], ("X", False): [4]}
