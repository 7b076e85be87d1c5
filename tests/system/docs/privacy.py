"""docs/privacy.md: the epsilons, accuracies and successes of attacks that it prints."""

import re
from dataclasses import replace

import pytest

import raysim as rs
from tests.system.docs import whole_text
from tests.system.docs.samples import learns, with_fragments

MARKS = [
    pytest.mark.filterwarnings(
        "ignore:In a cohort of fixed size",
        "ignore:The run has no privacy guarantee",
    )
]


def check(page, folder):
    assert 2.99 < page["last"]["example_epsilon"] <= 3
    assert page["last"]["accuracy"] > 0.75

    last = page["spent"].iloc[-1]
    assert last["round"] == 20
    assert 3.99 < last["epsilon"] <= 4
    assert last["noise_multiplier"] == pytest.approx(1.03, abs=0.005)
    check_table_of_epsilons(page["phones"], page["mechanism"])
    check_attacks(page)


def check_table_of_epsilons(private, mechanism):
    rows = re.findall(
        r"^\| `(add_or_remove|replace)`(, `accountant: pld`)? \| (.*) \|$", whole_text("privacy.md"), re.M
    )
    assert len(rows) == 3
    uniform = private.replaced(selection=rs.selection.Uniform())
    # Without amplification, epsilon follows the client that was drawn most often. The page shows that of seed 0.
    columns = private, uniform, uniform.replaced({"rule.weighting": "examples", "seed": 0})
    for neighbours, pld, cells in rows:
        accountant = "pld" if pld else "rdp"
        noisy = replace(
            mechanism, epsilon=None, noise_multiplier=1, neighbours=neighbours, accountant=accountant
        )
        for sim, printed in zip(columns, cells.split(" | "), strict=True):
            result = sim.replaced({"local.steps": 1}, uplink=[noisy]).run(None)
            found = f"{result.metrics['epsilon'].iloc[-1]:.1f}"
            assert found == printed.lower(), (neighbours, accountant, found, printed)


def check_attacks(page):
    attacked, defended = page["accuracies"]
    assert attacked < 0.6
    assert defended == pytest.approx(0.9, abs=0.05)
    planted, baseline = page["successes"]
    assert planted > 0.8
    assert baseline < 0.1
    assert page["before"] < 0.01
    assert page["after"] == pytest.approx(0.9, abs=0.07)
    (own,) = with_fragments("privacy", page["honest"].replaced(rounds=3), "trigger")
    assert "attack_success" in learns(own).metrics
