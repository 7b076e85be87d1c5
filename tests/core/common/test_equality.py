"""Classes are equal only to themselves, whatever their fields are."""

import dataclasses

import raysim as rs
from raysim._core.common.equality import same


def test_classes_with_equal_defaults_differ():
    first, second = (dataclasses.make_dataclass(name, [("width", int, 8)]) for name in ("First", "Second"))
    assert same(first, first)
    assert same(first(), first())
    assert not same(first, second)


def test_classes_with_other_fields_differ():
    assert not same(rs.rules.FedProx, rs.rules.Averaging)
