"""The probe of scaling: what it makes of known laws, and what it says."""

import math

import numpy as np
import pytest

import raysim as rs
from raysim.tuning import Regimes
from tests.tuning.fakes import EXPERIMENT, MASS, laws, parabola
from tuning.regimes.theoretical_critical_batch import theory


def said(monkeypatch, needed, *overrides):
    """The probe of a law, and its words."""
    laws(monkeypatch, needed)
    found = Regimes.from_yaml(EXPERIMENT, list(overrides)).run()
    return found, found.text()


@pytest.mark.slow
def test_known_laws_are_found(monkeypatch):
    """Iterations 30 (1 + 8/m), the best step size 0.1 m up to 16: as measured, m* = 9, and so it is said."""
    best = lambda m: 0.1 * min(m, 16)
    fewest = lambda m: 30 * (1 + 8 / m)
    needed = lambda s: parabola(s.local.optimizer.lr, best(s.local.batch_size), fewest(s.local.batch_size))
    found, text = said(monkeypatch, needed, "regimes.steps.log_grid=[0.5,2,13]")
    table = found.table()
    assert list(table["batch_size"]) == [1, 2, 4, 8, 16, 32, 64]
    assert table["lr"].to_numpy() == pytest.approx([best(m) for m in table["batch_size"]], rel=0.07)
    assert table["iterations"].to_numpy() == pytest.approx(fewest(table["batch_size"].to_numpy()), rel=0.01)
    assert table["examples"].to_numpy() == pytest.approx(table["iterations"] * table["batch_size"])
    assert table["bits_up"].to_numpy() == pytest.approx(64 * table["rounds"])
    assert table["iterations_sd"].to_numpy() == pytest.approx(np.zeros(7), abs=1e-9)
    (finding,) = found.findings.values()
    assert finding.fit.critical == pytest.approx([9.0], rel=0.05)
    advice = (
        "Use batch 16 with learning rate 1.5. It needs 45.1 iterations. Going on to batch 32 saves only 17%."
    )
    assert text.endswith(advice)
    assert "m* = 9" in text
    assert "saturation, under 10%: from batch 32" in text
    assert "law" in str(found.printed().title)
    for panel, chart in zip(found.figure().axes, found.report().figures[0].charts, strict=True):
        lines = {line.get_label(): line.get_xydata().T.tolist() for line in panel.lines}
        assert all(lines[each.label] == [list(each.xs), list(each.ys)] for each in chart.series)
    assert len(found.figure().axes) == 2


@pytest.mark.slow
def test_a_round_goes_through_as_many_examples(monkeypatch):
    needed = lambda s: 24.0 if s.local.optimizer.lr < 10 else math.nan
    found, _ = said(monkeypatch, needed, "regimes.examples_per_round=32")
    (finding,) = found.findings.values()
    steps = [found.at(finding.simulation, None, m, 0.1, 0, 3).local.steps for m in (1, 4, 32, 64)]
    assert steps == [32, 8, 1, 1]
    assert found.table()["iterations"].to_numpy() == pytest.approx([24 * k for k in (32, 16, 8, 4, 2, 1, 1)])


@pytest.mark.slow
def test_along_clients_and_local_steps(monkeypatch):
    """Clients: the partition changes; local steps: the regimes are those of rounds."""
    needed = lambda s: parabola(s.local.optimizer.lr, 0.1, 10 * (1 + 3 / s.partition.clients))
    clients, text = said(monkeypatch, needed, "regimes.along=clients", "local.steps=5")
    assert clients.findings["law"].fit.critical == pytest.approx([4.0], rel=0.1)
    assert clients.table()["iterations"].to_numpy() == pytest.approx(5 * clients.table()["rounds"])
    assert "Use 4 clients" in text
    needed = lambda s: parabola(s.local.optimizer.lr, 0.1, 10 * (1 + 3 / s.local.steps))
    local, text = said(monkeypatch, needed, "regimes.along=local_steps")
    assert local.findings["law"].fit.critical == pytest.approx([4.0], rel=0.1)
    assert "Use 4 local steps" in text
    assert local.findings["law"].theory is None
    assert local.figure().axes[1].get_xlabel() == "local steps"


@pytest.mark.slow
def test_the_cost_may_be_simulated_time(monkeypatch):
    """A round takes half a second in these runs; regimes, words and figure are of seconds."""
    needed = lambda s: parabola(s.local.optimizer.lr, 0.1, 10 * (1 + 3 / s.partition.clients))
    changes = ["regimes.along=clients", "regimes.cost=sim_seconds", "devices={speed: LogNormal}"]
    found, text = said(monkeypatch, needed, *changes, "local.steps=5")
    table = found.table()
    assert table["sim_seconds"].to_numpy() == pytest.approx(table["rounds"] / 2)
    assert found.findings["law"].fit.critical == pytest.approx([4.0], rel=0.1)
    assert "It needs 9.22 simulated seconds" in text
    assert found.figure().axes[0].get_ylabel() == "simulated seconds to test loss 0.01"
    assert "simulated time" in found.printed().columns


def test_a_larger_batch_takes_longer(monkeypatch):
    changes = ["regimes.along=batch_size", "regimes.cost=sim_seconds", "devices={speed: LogNormal}"]
    with pytest.raises(rs.ConfigError, match=r"needs devices\.example_seconds"):
        said(monkeypatch, lambda s: 10, *changes, "local.steps=5")


@pytest.mark.slow
def test_costs_of_another_shape_have_no_regimes(monkeypatch):
    """Falling, then rising again: no curve with a critical size, and so none is drawn or recommended."""
    needed = lambda s: 10 * (8 / s.local.steps + s.local.steps / 8)
    found, text = said(monkeypatch, needed, "regimes.along=local_steps")
    assert not found.findings["law"].fit.follows
    assert text.startswith("No regimes: the rounds do not follow a curve with a critical size")
    assert "From 1 to 64 local steps the rounds go from 81.2 to 81.2" in text
    [legend] = found.figure().legends
    assert [text.get_text() for text in legend.get_texts()] == ["measured", "within 5% of the best"]
    assert "range of seeds" in legend.get_title().get_text()


@pytest.mark.slow
def test_a_target_that_is_never_reached_is_said_and_drawn(monkeypatch):
    found, text = said(monkeypatch, lambda s: math.inf, "regimes.max_rounds=40", "regimes.values=[1,2]")
    assert found.table()["iterations"].isna().all()
    assert "No learning rate reached the target" in text
    assert found.figure().axes
    found.printed()


@pytest.mark.slow
def test_some_values_that_reach_the_target_are_enough(monkeypatch):
    needed = lambda s: math.inf if s.local.batch_size < 4 else 50 * (1 + 15 / s.local.batch_size)
    found, _ = said(monkeypatch, needed, "regimes.max_rounds=300", "regimes.values=[2,4,8,16,32,64]")
    assert found.table()["iterations"].isna().tolist() == [True] + [False] * 5
    assert found.findings["law"].fit.critical == pytest.approx([16.0], rel=0.05)


@pytest.mark.slow
def test_mass_takes_its_coefficients_from_theory_or_keeps_its_own(monkeypatch):
    laws(monkeypatch, lambda s: 10.0)
    found = Regimes.from_yaml(MASS)
    simulation = found.variants["law"]
    known = theory(simulation, "batch_size")
    best = known.constants.mass(4)
    made = found.at(simulation, known, 4, 0.3, 7, 9)
    assert (made.local.optimizer.alpha, made.local.optimizer.kappa) == (best.alpha, best.kappa)
    assert (made.local.optimizer.lr, made.seed, made.rounds, made.local.batch_size) == (0.3, 7, 9, 4)
    fixed = Regimes.from_yaml(MASS, ["regimes.momentum=fixed"])
    assert fixed.at(simulation, known, 4, 0.3, 7, 9).local.optimizer.alpha == 0.5
    assert len(found.run().findings["law"].fit.critical) == 2


# ---- what is said -----------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_the_last_value_that_its_predecessor_gains_from_is_used(monkeypatch):
    """With gaps between values a critical size lies between two of them: what counts is what the next one saves."""
    law = lambda star: lambda s: 30 * (1 + (star - 1) / s.local.batch_size)
    _, text = said(monkeypatch, law(3.1), "regimes.values=[1,4,16,64]")
    assert "Use batch 4 " in text
    _, text = said(monkeypatch, law(5.0), "regimes.values=[4,16,64]")
    assert "Use batch 4 " in text
    assert "It needs 60 iterations. Going on to batch 16 saves only 38%." in text
    _, text = said(monkeypatch, law(1.2), "regimes.values=[1,4,16,64]")
    assert "Use batch 1 " in text
    assert "saturation, under 10%: from batch 1" in text


@pytest.mark.slow
def test_too_few_values_are_said(monkeypatch):
    few = lambda least: lambda s: math.inf if s.local.batch_size < least else 50.0
    short = "regimes.max_rounds=60", "regimes.values=[16,32,64]", "regimes.seeds=1"
    _, text = said(monkeypatch, few(32), *short)
    assert text.startswith("No regimes: too few values for a fit, 2 reached the target and 3 are needed.")
    assert "Use batch" not in text
    assert "From batch 32 to 64 the iterations go from 50 to 50" in text
    found, text = said(monkeypatch, few(64), *short)
    assert "Only batch 64 did, in 50 iterations" in text
    assert found.figure().axes


@pytest.mark.slow
def test_one_seed_that_scatters_is_told_from_another_curve(monkeypatch):
    """What theory says stands there all the same."""
    _, text = said(monkeypatch, lambda s: 30.0 + 60 * (s.local.batch_size in (4, 32)), "regimes.seeds=1")
    assert text.startswith(
        "No regimes: with one seed the measurements scatter too much, or they follow another curve."
    )
    assert "Theory, from the training data's constants" in text


@pytest.mark.slow
def test_sizes_that_are_not_told_apart_are_one_in_words(monkeypatch):
    wave = lambda s: 40 * (1 + 8 / s.local.batch_size) * (1.1 if s.local.batch_size in (2, 16) else 1)
    found, text = said(monkeypatch, wave, "regimes.sizes=2")
    assert not found.findings["law"].fit.apart
    assert "about 9" in text or "about 1" in text
    assert "the data cannot tell one size from two." in text
    assert "m1*" not in text


@pytest.mark.slow
def test_a_step_size_at_the_end_of_its_search_is_marked(monkeypatch):
    found, text = said(monkeypatch, lambda s: 1500 / s.local.optimizer.lr**0.3)
    assert set(found.findings["law"].edges.values()) == {"high"}
    assert "a best setting is the last one tried" in text
    assert "≥ " in str(found.printed().rows)


@pytest.mark.slow
def test_full_batches_count_the_examples_of_a_share(monkeypatch):
    changes = ["regimes.along=local_steps", "local.batch_size=null", "partition.clients=4"]
    found, _ = said(monkeypatch, lambda s: 10 * (1 + 3 / s.local.steps), *changes)
    table = found.table()
    assert table["examples"].to_numpy() == pytest.approx(50 * table["iterations"])  # one update a round


@pytest.mark.slow
def test_why_there_is_no_noise_scale_is_said(monkeypatch):
    needed = lambda s: 50.0 if s.local.batch_size == 200 else math.inf
    changes = [
        "regimes.values=[50,100,200]",
        "regimes.noise=true",
        "regimes.max_rounds=60",
        "regimes.seeds=1",
    ]
    monkeypatch.setattr(rs.probes.NoiseScale, "measure", lambda *_: {})
    found, text = said(monkeypatch, needed, *changes)
    assert not len(found.findings["law"].noise)
    assert "No gradient noise scale: " in text
    assert "too small compared with its noise" in text
