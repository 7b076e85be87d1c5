"""Convert the values that components are given, such as numbers and arrays of numpy and torch, to plain Python."""

from __future__ import annotations

import itertools
import math
import types
from typing import Any

ENTRIES = 1_000_000  # maximum entries of a list
LEVELS = 50  # maximum nesting depth of lists and mappings
INTEGERS = 2**63  # numpy and torch integers are below this
FLOATS = (2 - 2**-23) * 2.0**127  # the largest number in single precision


class NotPlain(Exception):
    """Raised for a value that no field can hold.

    Args:
        reason: text that follows the field's name in the message.
        value: the offending value.
    """

    def __init__(self, reason: str, value: Any) -> None:
        super().__init__(reason)
        self.value = value
        self.path: list[str] = []  # keys of mappings that lead to it


def plain(value: Any, level: int = 0) -> Any:
    """Return a value with numpy and torch scalars as numbers, and arrays, ranges and generators as lists.

    Args:
        value: the value. Lists, tuples and mappings are converted inside; other objects are returned unchanged.
        level: depth of nesting.

    Raises:
        NotPlain: the value is too long or too deep, or a number does not fit into int64 or float32.
    """
    if level > LEVELS:
        raise NotPlain(f"must not be nested deeper than {LEVELS} levels", value)
    if callable(getattr(value, "tolist", None)) and not isinstance(value, type):
        if math.prod(getattr(value, "shape", ())) > ENTRIES:
            raise NotPlain(f"must have {ENTRIES:,} entries at most", value)
        value = _try_tolist(value)
    elif isinstance(value, (range, types.GeneratorType)):
        value = list(itertools.islice(value, ENTRIES + 1))
    if isinstance(value, (list, tuple)):
        if len(value) > ENTRIES:
            raise NotPlain(f"must have {ENTRIES:,} entries at most", value)
        made = [plain(entry, level + 1) for entry in value]
        return made if isinstance(value, list) else tuple(made)
    if isinstance(value, dict):
        return {
            plain(key, level + 1): _convert_mapping_value(key, entry, level + 1)
            for key, entry in value.items()
        }
    _require_in_dtype_range(value)
    return value


def _convert_mapping_value(key: Any, value: Any, level: int) -> Any:
    """Convert a mapping's value, and add its key to an error."""
    try:
        return plain(value, level)
    except NotPlain as error:
        error.path.insert(0, str(key))
        raise


def _try_tolist(value: Any) -> Any:
    try:
        return (value.detach() if hasattr(value, "detach") else value).tolist()
    except (RuntimeError, NotImplementedError, TypeError, ValueError):  # meta or sparse tensors
        return value


def _require_in_dtype_range(value: Any) -> None:
    """Refuse numbers that would wrap around in int64 or become infinite in float32."""
    if isinstance(value, int) and not -INTEGERS <= value < INTEGERS:
        raise NotPlain("must be less than 2^63 in size", value)
    if isinstance(value, float) and math.isfinite(value) and abs(value) > FLOATS:
        raise NotPlain("must be less than 3.4e38 in size, the largest number in single precision", value)
