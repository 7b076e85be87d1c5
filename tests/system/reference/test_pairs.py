"""Every pair of features in some experiment, which comes to what a plain simulator says or is refused in words."""

import ast
import itertools
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import raysim as rs
from tests.clients.numba_kernels.factoring import always_factor
from tests.system.reference.comparison import COVERING, differences
from tests.system.reference.covering import Covering
from tests.system.reference.features import (
    CUT,
    FEATURES,
    IMPOSSIBLE,
    KNOWN,
    OWN_CODE,
    SESSIONS,
    SHARED,
    experiment,
)
from tests.system.reference.simulator import Simulator

pytestmark = pytest.mark.filterwarnings("ignore")

ROOT = Path(__file__).parents[3]
COSTLY = {
    ("batches", "two batches"),
    ("cohort", "all"),
    ("clipping", "private"),
    ("held out", "test"),
    ("optimizer", "SAM"),
    ("optimizer", "Muon, kept"),
    *(("examples", name) for name in ("overlapping", *SHARED)),
    *(("form", name) for name in ("looped", *OWN_CODE)),
    *(("time", name) for name in (*CUT, *SESSIONS, "a changing ring")),
    *(("work", name) for name in ("epochs", "equal time")),
}
"""Values that multiply the number of gradients, or their time. They still meet every other value."""
CASES = Covering(FEATURES, {**IMPOSSIBLE, **KNOWN}, costly=COSTLY).choices()


def described(choice):
    """A choice as the name of a test."""
    return re.sub(r"\W+", "-", " ".join(dict(choice).values()))


def beside_plain_copies():
    """Few of the cases, in which plain copies of the model meet each value of each feature."""
    able = [case for case in CASES if case["form"] not in OWN_CODE and case["clipping"] != "private"]
    left, found = {value for case in able for value in case.items()}, []
    while left:
        found.append(max(able, key=lambda case: (len(left & case.items()), -len(COSTLY & case.items()))))
        left -= found[-1].items()
    return found


IN_PLAIN_COPIES = beside_plain_copies()


def assert_as_the_plain_simulator(choice, in_plain_copies=False):
    sims, plain = [experiment(choice)], experiment({**choice, "form": "looped"})
    if in_plain_copies:
        sims.append(plain.replaced({"execution.form": "own"}))
    if choice["form"] == "torch.optim":  # also by raysim's optimisers
        sims.append(sims[0].replaced({"execution.form": "auto"}))
    if choice["form"] == "function":  # it gets a new loader in each round, also if its worker lasts
        plain = plain.replaced({"local.shuffle": True})
    results, reference = [sim.run(None) for sim in sims], Simulator(plain).run()
    for sim, result in zip(sims, results, strict=True):
        found = list(itertools.islice(differences(result, reference), 5))
        assert not found, f"{choice}, in the form {sim.execution.form}\n" + "\n".join(found)


@pytest.mark.slow
@pytest.mark.parametrize("choice", CASES, ids=described)
def test_as_the_plain_simulator(choice):
    assert_as_the_plain_simulator(choice, choice in IN_PLAIN_COPIES)


PLAIN = {name: next(iter(values)) for name, values in FEATURES.items()} | {"form": "fused"}


def beside_factoring():
    """Each other value of each feature, in an experiment that is otherwise as plain as a factored layer needs."""
    others = [
        (name, value)
        for name in FEATURES
        for value in FEATURES[name]
        if name != "form" and value != PLAIN[name]
    ]
    changed = {f"{name} {value}": PLAIN | {name: value} for name, value in others}
    refused = {*IMPOSSIBLE, *KNOWN}
    return {
        name: each
        for name, each in changed.items()
        if refused.isdisjoint(itertools.permutations(each.items(), 2))
    }


FACTORED = beside_factoring()


@pytest.mark.slow
def test_the_plain_experiment_has_a_factored_layer(monkeypatch):
    calls = always_factor(monkeypatch)
    assert_as_the_plain_simulator(PLAIN)
    assert calls


@pytest.mark.slow
@pytest.mark.parametrize("name", FACTORED)
def test_with_a_factored_layer(name, monkeypatch):
    """Where a feature rules factoring out, raysim must notice that and compute the layer as usual."""
    always_factor(monkeypatch)
    assert_as_the_plain_simulator(FACTORED[name])


@pytest.mark.slow
@pytest.mark.parametrize("pair", IMPOSSIBLE, ids=described)
def test_refused_in_words(pair):
    choice = dict(COVERING.completed(list(pair)))
    with pytest.raises(rs.ConfigError):
        experiment(choice).run(None)


def test_every_pair_is_covered():
    covered = {pair for case in CASES for pair in itertools.combinations(case.items(), 2)}
    covered |= {(b, a) for a, b in covered}
    assert covered.issuperset(COVERING.pairs())


@pytest.mark.slow
def test_the_same_experiments_in_every_process():
    """Else several processes of pytest would collect different tests."""
    names, impossible = {name: list(values) for name, values in FEATURES.items()}, [*IMPOSSIBLE, *KNOWN]
    covering = f"Covering({names}, {impossible}, costly={COSTLY})"
    code = f"from tests.system.reference.covering import Covering; print({covering}.choices())"
    environment = os.environ | {"PYTHONHASHSEED": "1", "PYTHONPATH": str(ROOT)}
    ran = subprocess.run([sys.executable, "-c", code], env=environment, check=True, capture_output=True)
    assert ast.literal_eval(ran.stdout.decode()) == CASES
