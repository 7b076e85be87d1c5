"""Every option of a study or of regimes with every feature of a run, under the laws of ``pairs.py``."""

import itertools

import pytest

from raysim._jobs.study import (
    comparable_metrics,
    fit_schedules_to_length,
    keep_test_set_unused,
    rounds_within_budget,
)
from raysim._report import run_scoring
from tests.jobs.study import pairs
from tests.jobs.study.pairs import FEATURES, INVARIANTS, PAIRS, TARGET, Pair
from tuning.search import default_ranges
from tuning.variants import fixed_and_tuned_fields

pytestmark = pytest.mark.filterwarnings(
    "ignore:.*(reads (val_)?accuracy|has no effect. Releases|round is skipped|Simulation.keep get no noise)"
)


@pytest.mark.sample(24)
@pytest.mark.parametrize("choice", PAIRS, ids=lambda choice: "-".join(choice.values()))
def test_the_laws_hold(choice):
    pair = Pair(**choice)
    for law in INVARIANTS:
        law(pair)


@pytest.mark.slow
@pytest.mark.sample(1)
@pytest.mark.parametrize("feature", FEATURES)
def test_the_laws_hold_with_a_second_search_and_probes(feature):
    pair = Pair("probed", feature)
    for law in INVARIANTS:
        law(pair)


@pytest.mark.sample(5)
@pytest.mark.parametrize(
    ("feature", "name"), list(itertools.product(FEATURES, ("target", "rounds", "bits_up")))
)
def test_regimes_choose_without_test_labels(feature, name):
    measure = {"target": TARGET["accuracy"]} if name == "target" else {"budget": Pair(name, feature).budget}
    pairs.regimes_choose_without_test_labels(feature, measure)


one_more = lambda find: lambda *given: find(*given) + 1
FAULTS = {
    "noise for the limit": (
        fit_schedules_to_length,
        "planned_privacy",
        lambda _: lambda e: {},
        "bits_up",
        "private clients",
        0,
    ),
    "one round too many": (rounds_within_budget, "_extrapolate", one_more, "bits_up", "cosine", 1),
    "rare evaluations": (
        comparable_metrics,
        "with_same_evaluations",
        lambda _: dict,
        "target",
        "rare evaluations",
        1,
    ),
    "stops on test": (
        keep_test_set_unused,
        "stops_on_test",
        lambda _: lambda *_: [],
        "tuned",
        "stop at a target",
        2,
    ),
    "an idle rate": (default_ranges, "is_rate_replaced", lambda _: lambda e: False, "tuned", "one cycle", 3),
    "a tuned condition": (
        fixed_and_tuned_fields,
        "fixed_by_conditions",
        lambda _: lambda *_: {},
        "conditions",
        "plain",
        3,
    ),
    "a round beyond": (
        run_scoring,
        "with_rounding",
        lambda _: lambda cost, limit: 1.4 * limit,
        "bits_up",
        "plain",
        5,
    ),
}
"""For each fault: where it is planted, and the pair and the law that find it."""


@pytest.mark.parametrize("fault", FAULTS)
def test_a_planted_fault_is_found(fault, monkeypatch):
    module, name, plant, option, feature, law = FAULTS[fault]
    INVARIANTS[law](Pair(option, feature))
    monkeypatch.setattr(module, name, plant(getattr(module, name)))
    with pytest.raises(AssertionError):
        INVARIANTS[law](Pair(option, feature))
