"""Every rule, with the settings that it needs."""

import pytest

import raysim as rs
from raysim._exchange.rule import Rule
from raysim._experiment import config

DIGITS = rs.data.Digits().load()
FEW = rs.data.Arrays(DIGITS.x_train[:300], DIGITS.y_train[:300], DIGITS.x_test[:60], DIGITS.y_test[:60])
"""Enough for clients of one step to eleven."""

EXAMPLES = {name: config.examples(rule) for name, rule in config.classes(Rule).items()}
RULES = [
    pytest.param(rule, id=f"{name}-{i}") for name, many in EXAMPLES.items() for i, rule in enumerate(many)
]

FAMILIES = (
    "Scaffold",
    "FedGA",
    "Robust",
    "SharedStep",
    "AgnosticFL",
    "MajorityVote",
    "StreamingDiLoCo",
    "GradientTracking",
    "Leader",
    "Hierarchical",
    "FedBuff",
    "ADPSGD",
    "FedDF",
    "MOON",
)
"""One rule of each family, for laws that code common to all rules upholds."""

KINDS = ("Scaffold", "Robust", "SharedStep", "Gossip", "Leader", "ADPSGD", "Hierarchical")
"""One for each kind of exchange: several messages, rows, choices, mixing, fetched models, arrivals, groups."""
