"""The options of a study and of regimes with the features of a run, under the laws of ``pairs.py``."""

import pytest

from tests.jobs.study import pairs
from tests.jobs.study.pairs import FEATURES, INVARIANTS, OPTIONS, TARGET, Pair, by_regimes, by_sweep

pytestmark = pytest.mark.filterwarnings(
    "ignore:.*(reads (val_)?accuracy|has no effect. Releases|round is skipped|Simulation.keep get no noise)"
)
BOTH = (by_sweep, by_regimes)
CASES = {
    ("none", "patience"): (),
    ("none", "other loss"): (),
    ("rounds", "warm-up"): BOTH,
    ("rounds", "private examples"): (by_sweep,),
    ("bits_up", "private clients"): BOTH,
    ("bits_up", "poisson"): (by_sweep,),
    ("bits_up", "stop at a target"): (),
    ("bits_up", "own training"): (by_sweep,),
    ("bits_down", "torch cosine"): (by_sweep,),
    ("bits_down", "rare evaluations"): BOTH,
    ("client_updates", "decay by step"): (by_sweep,),
    ("examples_seen", "own schedule"): (by_regimes,),
    ("tokens_seen", "text"): (by_sweep,),
    ("sim_seconds", "clock"): BOTH,
    ("sim_seconds", "steps of the rate"): (),
    ("epsilon", "private clients"): BOTH,
    ("example_epsilon", "private examples"): (),
    ("target", "plain"): BOTH,
    ("tuned", "stop at a target"): (),
    ("tuned", "patience"): (),
    ("tuned", "one cycle"): (),
    ("tuned in a budget", "layers"): (),
    ("tuned in a budget", "private clients"): (),
    ("tuned to a target", "rare evaluations"): (),
    ("at best", "warm-up"): (),
    ("at the last two", "own evaluation"): (),
    ("by accuracy", "personal"): (),
    ("conditions", "server schedule"): (),
    ("probed", "cosine"): (),
}
"""Options with the features that they have most to do with, and the other tools that must give the same values."""
REORDERED = ("none", "bits_up", "target", "tuned in a budget", "conditions")
"""The options under which the variants also run in another order."""


def test_the_cases_cover_every_option_and_feature():
    assert list(map(set, zip(*CASES, strict=True))) == [set(OPTIONS), set(FEATURES)]


@pytest.mark.slow
@pytest.mark.usefixtures("blank_figures")
@pytest.mark.parametrize(("option", "feature"), CASES)
def test_the_laws_hold(option, feature, tmp_path):
    pair = Pair(option, feature, tmp_path)
    for law in INVARIANTS:
        law(pair)
    if option in REORDERED:
        pairs.order_and_labels_change_no_number(pair)
    for tool in CASES[option, feature]:
        pairs.another_tool_gives_the_same_value(pair, tool)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "feature"),
    [("target", "patience"), ("target", "personal"), ("rounds", "stop at a target"), ("bits_up", "cosine")],
)
def test_regimes_choose_without_test_labels(name, feature):
    measure = {"target": TARGET["accuracy"]} if name == "target" else {"budget": Pair(name, feature).budget}
    pairs.regimes_choose_without_test_labels(feature, measure)
