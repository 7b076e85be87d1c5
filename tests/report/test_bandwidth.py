"""The time to a target against bandwidth, in a study's figure."""

import numpy as np
import pytest

import raysim as rs
from tests.experiments import digits

RATES = [1e4, 1e6]


def study(target, bandwidths=RATES):
    devices = rs.Devices(step_seconds=0.01, collectives=True, bandwidths=bandwidths)
    sim = digits(partition=rs.partitions.IID(4), cohort=None, devices=devices)
    variants = {"quick": sim, "still": sim.replaced({"local.optimizer.lr": 1e-6})}
    return rs.Study("links", variants, seeds=2, target=target).run(None)


def test_lines_are_the_mean_times_of_runs_at_each_bandwidth():
    ran = study({"loss": 1.5})
    panel = ran.plot("loss", ["examples_seen", "bandwidth"]).axes[1]
    quick, still = panel.get_lines()
    for rate, drawn in zip(RATES, quick.get_ydata(), strict=True):
        sim = ran.variants["quick"].replaced({"devices.up": rate, "devices.down": rate})
        tables = [sim.replaced(seed=seed).run(None).metrics for seed in (0, 1)]
        assert drawn == pytest.approx(np.mean([t.sim_seconds[t.loss <= 1.5].iloc[0] for t in tables]))
    assert list(quick.get_xdata()) == RATES
    assert np.isnan(still.get_ydata()).all()
    assert panel.texts[0].get_text() == "not reached by every seed:\nstill"


def test_a_target_that_nobody_reaches_is_drawn_too(tmp_path):
    figure = study({"loss": 1e-9}).plot("loss", "bandwidth")
    figure.savefig(tmp_path / "none.png")
    assert figure.axes[0].texts[0].get_text().endswith("quick\nstill")


@pytest.mark.parametrize(
    ("target", "bandwidths", "words"),
    [(None, RATES, "study.target"), ({"loss": 1.5}, (), "devices.bandwidths")],
)
def test_what_is_missing_is_named(target, bandwidths, words):
    with pytest.raises(rs.ConfigError, match=words):
        study(target, bandwidths).plot("loss", "bandwidth")


def test_options_that_it_would_ignore_are_refused():
    with pytest.raises(rs.ConfigError, match="no scales, limits"):
        study({"loss": 1.5}).plot("loss", "bandwidth", ylim=(1, 2))
