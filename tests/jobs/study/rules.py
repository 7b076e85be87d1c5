"""A small experiment for each built-in rule."""

import raysim as rs
from tests.rules.every_rule import EXAMPLES
from tests.support.experiments import digits
from tests.support.invariants import local_for

DIGITS = rs.data.Digits().load()
FEW = rs.data.Arrays(DIGITS.x_train[:96], DIGITS.y_train[:96], DIGITS.x_test[:30], DIGITS.y_test[:30])


def with_rule(name, **changes):
    """Six clients, each of which takes two steps a round."""
    rule = EXAMPLES[name][0]
    fields = {"data": FEW, "partition": rs.partitions.IID(6), "cohort": None, "execution": rs.Execution()}
    return digits(
        **fields, rule=rule, local=local_for(rule), public=0.1 if rule.needs_public else None, **changes
    )
