"""The time to a target against bandwidth, in a study's figure and table."""

import numpy as np
import pandas as pd
import pytest

import raysim as rs
from raysim._report.time_against_bandwidth import time_to_target_tables
from tests.support.experiments import digits

RATES = [1e4, 1e6]


def study(target, bandwidths=RATES):
    devices = rs.Devices(step_seconds=0.01, collectives=True, bandwidths=bandwidths)
    sim = digits(partition=rs.partitions.IID(4), cohort=None, devices=devices)
    variants = {"quick": sim, "still": sim.replaced({"local.optimizer.lr": 1e-6})}
    return rs.Study("links", variants, seeds=2, target=target).run(None)


@pytest.fixture(scope="module")
def ran():
    return study({"loss": 1.5})


@pytest.mark.slow
def test_lines_are_the_mean_times_of_runs_at_each_bandwidth(ran):
    panel = ran.plot("loss", ["examples_seen", "bandwidth"]).axes[1]
    quick, still = panel.get_lines()
    for rate, drawn in zip(RATES, quick.get_ydata(), strict=True):
        sim = ran.variants["quick"].replaced({"devices.up": rate, "devices.down": rate})
        tables = [sim.replaced(seed=seed).run(None).metrics for seed in (0, 1)]
        assert drawn == pytest.approx(np.mean([t.sim_seconds[t.loss <= 1.5].iloc[0] for t in tables]))
    assert list(quick.get_xdata()) == RATES
    assert np.isnan(still.get_ydata()).all()
    assert panel.texts[0].get_text() == "not reached by every seed:\nstill"


@pytest.mark.slow
def test_a_target_that_nobody_reaches_is_drawn_too(tmp_path):
    figure = study({"loss": 1e-9}).plot("loss", "bandwidth")
    figure.savefig(tmp_path / "none.png")
    assert figure.axes[0].texts[0].get_text().endswith("quick\nstill")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "bandwidths", "words"),
    [(None, RATES, "study.target"), ({"loss": 1.5}, (), "devices.bandwidths")],
)
def test_what_is_missing_is_named(target, bandwidths, words):
    with pytest.raises(rs.ConfigError, match=words):
        study(target, bandwidths).plot("loss", "bandwidth")


@pytest.mark.slow
def test_options_that_it_would_ignore_are_refused(ran):
    with pytest.raises(rs.ConfigError, match="no scales, limits"):
        ran.plot("loss", "bandwidth", ylim=(1, 2))


def test_the_table_has_the_time_at_each_bandwidth(ran):
    title, table = ran.table("markdown").split("\n\n")[2:4]
    heads, _, quick, still = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
    assert title.startswith("links: simulated time to test loss ≤ 1.5")
    assert heads == ["variant", "10 kbit/s", "1 Mbit/s"]
    assert still == ["still", "never", "never"]
    for column, cell in zip(("sim_seconds_at_10kbit", "sim_seconds_at_1Mbit"), quick[1:], strict=True):
        seconds = np.mean([t[column][t.loss <= 1.5].iloc[0] for t in ran.runs["quick"]])
        number, *_, unit = cell.strip("*").split()
        assert float(number) * {"ms": 1e-3, "s": 1, "min": 60}[unit] == pytest.approx(seconds, rel=0.01)


def test_cells_tell_of_spread_and_missing_times():
    def seed(seconds, loss=1.0, rate="1Gbit"):
        return pd.DataFrame({"loss": [3.0, loss], f"sim_seconds_at_{rate}": [0.0, seconds]})

    runs = {
        "slow": [seed(4), seed(6)],
        "fast": [seed(2), seed(2)],
        "unsure": [seed(1), seed(1, loss=2.5)],
        "other": [seed(9, rate="20Mbit")] * 2,
    }
    (table,) = time_to_target_tables(runs, {"loss": 2.0}, "links")
    assert table.columns == ("variant", "20 Mbit/s", "1 Gbit/s")
    assert table.rows == (
        ("slow", "–", "5.00 ± 1.41 s"),
        ("fast", "–", "2 s"),
        ("unsure", "–", "1 of 2 seeds"),
        ("other", "9 s", "–"),
    )
    assert table.bold == {(1, 2), (3, 1)}
    assert not time_to_target_tables(runs, None, "links")


def test_many_bandwidths_are_spread_over_tables():
    run = pd.DataFrame({"loss": [1.0]} | {f"sim_seconds_at_{n}Gbit": [1.0] for n in range(9, 0, -1)})
    tables = time_to_target_tables({"only": [run]}, {"loss": 2.0}, "links")
    heads = [table.columns[1:] for table in tables]
    assert heads == [tuple(f"{n + i} Gbit/s" for i in range(3)) for n in (1, 4, 7)]
