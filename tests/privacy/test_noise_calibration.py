"""The noise for a budget spends it in the planned rounds; advice on weights gives the epsilons of actual runs."""

import re
import warnings

import pytest

import raysim as rs
from tests.support.experiments import digits

FIELDS = {"partition": rs.partitions.IID(clients=40), "cohort": 5, "rounds": 8, "evaluate_every": 8}


def private(**fields):
    return rs.privacy.GaussianMechanism(
        **({"noise_multiplier": 3.0, "clip": rs.privacy.Clip(norm=0.5), "delta": 1e-5} | fields)
    )


def run(weighting="examples", uplink=None, **changes):
    """Return the last epsilon, and the numbers in warnings about weights."""
    rule = rs.rules.Averaging(weighting=weighting)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        sim = digits(**({**FIELDS, "rule": rule, "uplink": (uplink or private(),)} | changes))
        spent = sim.run(None).metrics["epsilon"].iloc[-1]
    said = [str(w.message) for w in caught if "weighting='uniform'" in str(w.message)]
    return spent, [float(number) for text in said for number in re.findall(r"\d+\.\d+", text)]


@pytest.mark.parametrize(
    "uplink",
    [private(), private(clip=rs.privacy.AdaptiveClip(initial=0.5, noise=1.0))],
    ids=["Clip", "AdaptiveClip"],
)
def test_the_warning_has_both_epsilons(uplink):
    by_examples, said = run(uplink=uplink)
    equal, nothing = run("uniform", uplink)
    assert said == pytest.approx([by_examples, equal], rel=0.01)
    assert equal < 0.8 * by_examples
    assert not nothing


@pytest.mark.parametrize(
    "changes",
    [
        {"cohort": None},
        {"uplink": private(at="client")},
        {"rule": rs.rules.Ditto(lam=0.1)},
        {"devices": rs.Devices(speed=rs.devices.LogNormal()), "waiting": rs.devices.FirstOf(count=4)},
    ],
    ids=["all clients", "at client", "personal models", "first of"],
)
def test_no_warning_if_equal_weights_would_not_help(changes):
    assert not run(**changes)[1]


# ---- budgets -----------------------------------------------------------------------------------------------------

R = rs.rules
BUDGETED = {
    "hidden cohorts": {},
    "add or remove": {"neighbours": "add_or_remove"},
    "at clients": {"at": "client"},
    "adaptive": {"clip": rs.privacy.AdaptiveClip(initial=0.5, noise=2.0)},
    "known cohorts": {"rule": R.Averaging()},
    "all clients": {"cohort": None},
    "two rows": {"rule": R.Scaffold(), "at": "client"},
    "two exchanges": {"rule": R.GradAlign(beta=0.1, weighting="uniform")},
    "two rows, clients without memory": {"rule": R.MimeLite(weighting="uniform")},
}


def budgeted(rounds=6, **changes):
    """Return the metrics of a run with a mechanism that has a budget."""
    names = {"neighbours", "at", "clip", "epsilon", "noise_multiplier"} & changes.keys()
    fields = {"epsilon": 5.0, "delta": 1e-4} | {name: changes.pop(name) for name in names}
    mechanism = rs.privacy.GaussianMechanism(**fields)
    sim = digits(
        **({"rule": R.Averaging(weighting="uniform"), "uplink": (mechanism,), "cohort": 8} | changes)
    )
    return sim.replaced(rounds=rounds).run(None).metrics


@pytest.mark.sample(1)
@pytest.mark.filterwarnings("ignore:With weights by examples", "ignore:In a cohort of fixed size")
@pytest.mark.parametrize("changes", BUDGETED.values(), ids=BUDGETED)
def test_the_noise_spends_the_budget_in_the_planned_rounds(changes):
    metrics = budgeted(**changes)
    assert metrics["round"].iloc[-1] == 6
    assert 4.9 < metrics["epsilon"].iloc[-1] <= 5
    assert metrics["noise_multiplier"].iloc[1:].nunique() == 1


def test_a_run_with_given_noise_ends_within_its_budget():
    last = budgeted(rounds=40, noise_multiplier=3.0).iloc[-1]
    assert last["round"] < 40
    assert 4 < last["epsilon"] <= 5


def test_no_noise_on_rows_makes_up_for_a_leaking_clip():
    with pytest.raises(rs.ConfigError, match="epsilon"):
        budgeted(clip=rs.privacy.AdaptiveClip(initial=0.5, noise=0.01))
