"""The noise for a budget spends it in the planned rounds; advice on weights gives the epsilons of actual runs."""

import pytest

import raysim as rs
from tests.support.experiments import digits

FIELDS = {"partition": rs.partitions.IID(clients=40), "cohort": 5, "rounds": 8, "evaluate_every": 8}


def private(**fields):
    return rs.privacy.GaussianMechanism(
        **({"noise_multiplier": 3.0, "clip": rs.privacy.Clip(norm=0.5), "delta": 1e-5} | fields)
    )


@pytest.mark.slow
def test_clients_have_equal_weights_under_a_mechanism():
    plain = digits(**FIELDS, rule=rs.rules.FedProx(mu=0.1))
    sim = plain.replaced(uplink=[private()])
    spent = lambda weighting: (
        sim.replaced({"rule.weighting": weighting}).run(None).metrics["epsilon"].iloc[-1]
    )
    assert spent("auto") == spent("uniform") < 0.8 * spent("examples")
    assert plain.rule.weighting == sim.replaced(uplink=[]).rule.weighting == "examples"
    assert sim.replaced(selection=rs.selection.BySize()).rule.weighting == "examples"


# ---- budgets -----------------------------------------------------------------------------------------------------

R = rs.rules
BUDGETED = {
    "hidden cohorts, adaptive": {"clip": rs.privacy.AdaptiveClip(initial=0.5, noise=2.0)},
    "add or remove": {"neighbours": "add_or_remove"},
    "known cohorts": {"rule": R.Averaging(weighting="examples")},
    "two rows, at clients": {"rule": R.Scaffold(), "at": "client"},
    "two exchanges": {"rule": R.GradAlign(beta=0.1, weighting="uniform"), "cohort": None},
    "two rows, clients without memory": {"rule": R.MimeLite(weighting="uniform"), "cohort": None},
}
"""Few have hidden cohorts, for which the search takes seconds."""


def budgeted(rounds=6, **changes):
    """Return the metrics of a run with a mechanism that has a budget."""
    names = {"neighbours", "at", "clip", "epsilon", "noise_multiplier"} & changes.keys()
    fields = {"epsilon": 5.0, "delta": 1e-4} | {name: changes.pop(name) for name in names}
    mechanism = rs.privacy.GaussianMechanism(**fields)
    sim = digits(
        **({"rule": R.Averaging(weighting="uniform"), "uplink": (mechanism,), "cohort": 8} | changes)
    )
    return sim.replaced(rounds=rounds).run(None).metrics


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:In a cohort of fixed size")
@pytest.mark.parametrize("changes", BUDGETED.values(), ids=BUDGETED)
def test_the_noise_spends_the_budget_in_the_planned_rounds(changes):
    metrics = budgeted(**changes)
    assert metrics["round"].iloc[-1] == 6
    assert 4.9 < metrics["epsilon"].iloc[-1] <= 5
    assert metrics["noise_multiplier"].iloc[1:].nunique() == 1


@pytest.mark.slow
def test_a_run_with_given_noise_ends_within_its_budget():
    last = budgeted(rounds=40, noise_multiplier=3.0).iloc[-1]
    assert last["round"] < 40
    assert 4 < last["epsilon"] <= 5


def test_no_noise_on_rows_makes_up_for_a_leaking_clip():
    with pytest.raises(rs.ConfigError, match="epsilon"):
        budgeted(clip=rs.privacy.AdaptiveClip(initial=0.5, noise=0.01), cohort=None)
