"""Classes are equal only to themselves, whatever their fields are."""

import dataclasses

import raysim as rs
from raysim._core.common.equality import values_equal


def test_classes_with_equal_defaults_differ():
    first, second = (dataclasses.make_dataclass(name, [("width", int, 8)]) for name in ("First", "Second"))
    assert values_equal(first, first)
    assert values_equal(first(), first())
    assert not values_equal(first, second)


def test_classes_with_other_fields_differ():
    assert not values_equal(rs.rules.FedProx, rs.rules.Averaging)
