"""Proxies that track what a component reads, so that no ε is reported after it has read data without noise."""

from __future__ import annotations

from collections.abc import Callable, Iterator, MutableMapping
from typing import Any, TypeVar, cast

import numpy as np

T = TypeVar("T")

EPSILON = "epsilon"
EXAMPLE_EPSILON = "example_epsilon"
BOTH = (EPSILON, EXAMPLE_EPSILON)
"""The columns of ε: for whole clients, and for single examples."""

READ_AT_CLIENT = "read without noise: "
"""With the name of an attribute of ``Cohort``, the report that a client function has used it under DP-SGD."""


def epsilons_voided_by_report(report: str) -> tuple[str, ...]:
    """Return the columns of ε that do not cover a report. Under DP-SGD all but the loss come from private gradients."""
    return BOTH if report == "train_loss" else (EPSILON,)


def proxy_attribute_reads(target: T, read: Callable[[str], Any]) -> T:
    """Return a stand-in for an object, whose attributes are ``read(name)``. What its methods read is not noticed."""
    return cast("T", _AttributeReadProxy(target, read))


class _AttributeReadProxy:
    def __init__(self, target: Any, read: Callable[[str], Any]) -> None:
        object.__setattr__(self, "target", target)
        object.__setattr__(self, "read", read)

    def __getattribute__(self, name: str) -> Any:
        if name == "__class__":  # for isinstance
            return type(object.__getattribute__(self, "target"))
        return object.__getattribute__(self, "read")(name)

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(object.__getattribute__(self, "target"), name, value)

    def __len__(self) -> int:
        return len(object.__getattribute__(self, "target"))

    def __bool__(self) -> bool:
        return bool(object.__getattribute__(self, "target"))


class WatchedReports(MutableMapping[str, np.ndarray]):
    """Reports that call ``notice(name)`` whenever a value is read."""

    def __init__(self, reports: MutableMapping[str, np.ndarray], notice: Callable[[str], None]) -> None:
        self._reports = reports
        self._notice = notice

    def __getitem__(self, name: str) -> np.ndarray:
        value_C = self._reports[name]
        self._notice(name)
        return value_C

    def __setitem__(self, name: str, value_C: np.ndarray) -> None:
        self._reports[name] = value_C

    def __delitem__(self, name: str) -> None:
        del self._reports[name]

    def __contains__(self, name: object) -> bool:
        return name in self._reports

    def __iter__(self) -> Iterator[str]:
        return iter(self._reports)

    def __len__(self) -> int:
        return len(self._reports)
