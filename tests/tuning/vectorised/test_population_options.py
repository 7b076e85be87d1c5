"""Every rule that is said to stack does so with each of its options, and ends where separate runs end."""

import contextlib
import dataclasses
import typing

import pytest

import raysim as rs
from raysim._core.plugin import field_types
from raysim._experiment import config
from tests.tuning.stacks import experiment, held

pytestmark = pytest.mark.slow

SGD = rs.optimizers.SGD


def options():
    """Every example of a rule that stacks, and those in which one field has another of the values it can have."""
    for cls in filter(lambda cls: cls.stacks, config.classes(rs.rules.Rule).values()):
        seen = []
        tried = set()
        for example in config.examples(cls):
            for rule in [example, *_changed(example, tried)]:
                if rule not in seen:
                    seen.append(rule)
                    yield pytest.param(rule, id=f"{cls.__name__}-{len(seen)}")


def _changed(rule, tried):
    """Each value of a field goes to the first example that takes it, not to all of them."""
    for name, hint in field_types(type(rule)).items():
        for value in _values(hint):
            if (name, value) not in tried:
                with contextlib.suppress(rs.ConfigError):  # options that do not go together
                    yield dataclasses.replace(rule, **{name: value})
                    tried.add((name, value))


def _values(hint):
    """The words and truth values that a field takes, alone or beside numbers."""
    if hint is bool:
        return [False, True]
    if typing.get_origin(hint) is typing.Literal:
        return typing.get_args(hint)
    return [v for inner in typing.get_args(hint) for v in _values(inner) if isinstance(v, str)]


def local_of(rule):
    if rule.local_needs.get("steps") == 1:
        return {"steps": 1, "batch_size": None}
    return {"keep_state": True} if rule.local_needs else {}


def with_other_numbers(rule):
    """A search changes these fields, and its trials are to be vectorised."""
    values = {name: getattr(rule, name) for name in rule.tuned_fields}
    return dataclasses.replace(rule, **{n: 0.8 * v for n, v in values.items() if isinstance(v, float)})


@pytest.mark.parametrize("rule", list(options()))
def test_a_rule_with_any_of_its_options(rule):
    momentum = {"momentum": 0.5, "nesterov": True} if "optimizer" in rule.local_needs else {}
    changes = local_of(rule) | {"cohort": None if rule.everyone else 3, "rounds": 4}
    pairs = (0.03, rule), (0.06, with_other_numbers(rule))
    held([experiment(SGD(lr=lr, **momentum), each, **changes) for lr, each in pairs])


@pytest.mark.parametrize("optimizer", [rs.optimizers.PolyakStep(lr=0.5), rs.optimizers.Armijo(lr=1.0)])
@pytest.mark.parametrize(
    "rules",
    [
        [rs.rules.FedProx(mu=0.3), rs.rules.FedProx(mu=1.0)],
        [rs.rules.FedDyn(alpha=0.1), rs.rules.FedDyn(alpha=0.3)],
        [rs.rules.Leader(pull=p, pull_at="objective") for p in (0.1, 0.4)],
    ],
    ids=["FedProx", "FedDyn", "Leader"],
)
def test_terms_of_different_strength_under_optimisers_that_look_at_the_loss(rules, optimizer):
    changes = {"cohort": None if rules[0].everyone else 3, "rounds": 4}
    held([experiment(optimizer, rule, **changes) for rule in rules])
