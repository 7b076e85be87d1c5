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
from tests.system.reference.comparison import CHOICES, COVERING, differences
from tests.system.reference.features import FEATURES, IMPOSSIBLE, KNOWN, OWN_CODE, experiment
from tests.system.reference.simulator import Simulator

ROOT = Path(__file__).parents[3]


def described(choice):
    """A choice as the name of a test."""
    return re.sub(r"\W+", "-", " ".join(dict(choice).values()))


@pytest.mark.filterwarnings("ignore")
@pytest.mark.sample(50)
@pytest.mark.parametrize("choice", CHOICES, ids=described)
def test_as_the_plain_simulator(choice):
    sim, plain = experiment(choice), experiment({**choice, "form": "looped"})
    if choice["form"] == "function":  # it gets a new loader in each round, also if its worker lasts
        plain = plain.replaced({"local.shuffle": True})
    found = list(itertools.islice(differences(sim.run(None), Simulator(plain).run()), 5))
    assert not found, f"{choice}\n" + "\n".join(found)


def beside_plain_copies():
    """Enough experiments to pair plain copies with each value of each feature. The test above has the other pairs."""
    seen = set()
    for choice in CHOICES:
        if choice["form"] not in OWN_CODE and choice["clipping"] != "private" and choice.items() - seen:
            seen |= set(choice.items())
            yield choice


@pytest.mark.filterwarnings("ignore")
@pytest.mark.sample(8)
@pytest.mark.parametrize("choice", list(beside_plain_copies()), ids=described)
def test_in_plain_copies(choice):
    looped = experiment({**choice, "form": "looped"})
    result = looped.replaced({"execution.form": "own"}).run(None)
    found = list(itertools.islice(differences(result, Simulator(looped).run()), 5))
    assert not found, f"{choice}\n" + "\n".join(found)


def beside_factoring():
    """Each value of each feature, in an experiment that is otherwise as plain as a factored layer needs."""
    plain = {name: next(iter(values)) for name, values in FEATURES.items()} | {"form": "fused"}
    changed = {(name, value): plain | {name: value} for name in FEATURES for value in FEATURES[name]}
    refused = {*IMPOSSIBLE, *KNOWN}
    is_possible = lambda choice: refused.isdisjoint(itertools.permutations(choice.items(), 2))
    return {" ".join(pair): each for pair, each in changed.items() if pair[0] != "form" and is_possible(each)}


FACTORED = beside_factoring()


@pytest.mark.filterwarnings("ignore")
@pytest.mark.sample(20)
@pytest.mark.parametrize("name", FACTORED)
def test_with_a_factored_layer(name, monkeypatch):
    always_factor(monkeypatch)
    test_as_the_plain_simulator(FACTORED[name])


@pytest.mark.filterwarnings("ignore")
@pytest.mark.sample(100)
@pytest.mark.parametrize("pair", IMPOSSIBLE, ids=described)
def test_refused_in_words(pair):
    choice = dict(COVERING.completed(list(pair)))
    with pytest.raises(rs.ConfigError):
        experiment(choice).run(None)


def test_every_pair_is_covered():
    covered = {pair for choice in CHOICES for pair in itertools.combinations(choice.items(), 2)}
    covered |= {(b, a) for a, b in covered}
    pairs, values = COVERING.pairs(), sum(map(len, FEATURES.values()))
    print(
        f"\n{len(pairs)} pairs of {values} values of {len(FEATURES)} features in {len(CHOICES)} experiments"
    )
    print(f"{len(IMPOSSIBLE)} pairs are refused, {len(KNOWN)} are left out")
    assert covered.issuperset(pairs)


def test_the_same_experiments_in_every_process():
    """Else several processes of pytest would collect different tests."""
    names, impossible = {name: list(values) for name, values in FEATURES.items()}, [*IMPOSSIBLE, *KNOWN]
    code = f"from tests.system.reference.covering import Covering; print(Covering({names}, {impossible}).choices())"
    for seed in ("1", "2"):
        environment = os.environ | {"PYTHONHASHSEED": seed, "PYTHONPATH": str(ROOT)}
        ran = subprocess.run([sys.executable, "-c", code], env=environment, check=True, capture_output=True)
        assert ast.literal_eval(ran.stdout.decode()) == CHOICES
