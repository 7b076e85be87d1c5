"""docs/privacy.md: the epsilons that it prints."""

import re
from dataclasses import replace

import pytest

import raysim as rs
from tests.docs.samples import page_text

MARKS = [
    pytest.mark.filterwarnings(
        "ignore:With weights by examples",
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


def check_table_of_epsilons(private, mechanism):
    rows = re.findall(
        r"^\| `(add_or_remove|replace)`(, `accountant: pld`)? \| (.*) \|$", page_text("privacy"), re.M
    )
    assert len(rows) == 3
    uniform = private.replaced(selection=rs.selection.Uniform())
    columns = private, uniform, uniform.replaced({"rule.weighting": "examples"})
    for neighbours, pld, cells in rows:
        accountant = "pld" if pld else "rdp"
        noisy = replace(
            mechanism, epsilon=None, noise_multiplier=1, neighbours=neighbours, accountant=accountant
        )
        for sim, printed in zip(columns, cells.split(" | "), strict=True):
            result = sim.replaced({"local.steps": 1}, uplink=[noisy]).run(None)
            assert f"{result.metrics['epsilon'].iloc[-1]:.1f}" == printed.lower()
