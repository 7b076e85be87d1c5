"""What the cases of the law of advice share. A case provokes a message, follows it and checks the result."""

import dataclasses
import re
import warnings

import numpy as np
import pytest
import yaml

import raysim as rs

CASES = {}
"""Each case by the pieces of the messages whose advice it follows."""
HEARD = []
"""The messages that the current case provoked."""


def follows(*pieces):
    """Register a case."""
    assert pieces not in CASES
    return lambda case: CASES.setdefault(pieces, case)


def said(action):
    """The refusal or first warning of a function, or of loading data."""
    with warnings.catch_warnings():
        warnings.simplefilter("error", UserWarning)
        with pytest.raises((rs.DataError, rs.ConfigError, UserWarning)) as caught:
            getattr(action, "load", action)()
    HEARD.append(str(caught.value))
    return HEARD[-1]


def settings(message):
    """Each ``field=value`` and ``field: value`` that a message advises, as arguments."""
    found = re.findall(r"(\w+)(?:=|: )('.*?'|\[.*?\]|\w+(?:\.\d+)?)", message.partition(". ")[2])
    return [{name: yaml.safe_load(value)} for name, value in found]


def advised(data, which=-1, **fields):
    """The data with a setting of their own message, or with values for fields that it names."""
    message = said(data)
    assert all(f"{type(data).__name__}.{name}" in message for name in fields), message
    return dataclasses.replace(data, **(fields or settings(message)[which]))


def same(data, right):
    """Require that both load, to the same examples."""
    both = [data.load(), right.load()]
    for part in ("x_train", "y_train", "x_test", "y_test"):
        np.testing.assert_array_equal(*(getattr(each, part)[:] for each in both))


def experiment(data, **fields):
    local = rs.Local(rs.optimizers.SGD(0.1), steps=1)
    usual = {"partition": rs.partitions.IID(2), "model": rs.models.Linear(), "local": local, "rounds": 1}
    return rs.Simulation(data=data, **(usual | fields))


def with_test_set(data, /, **fields):
    return experiment(data, evaluation=rs.Evaluation(test_sets=[rs.TestSet("more", **fields)]))
