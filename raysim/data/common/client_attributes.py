"""Columns that describe the owners of examples, such as the region of each store."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np

from raysim._core.plugin import DataError


def attribute_per_owner(
    owner_n: np.ndarray,
    owners: Sequence[str],
    value_n: np.ndarray,
    values: Sequence[str],
    place: Callable[[int], str],
) -> dict[str, str]:
    """Return each owner's value. It is enough that one of its rows has it.

    Args:
        owner_n: each row's position in ``owners``; -1 for none.
        owners: their names.
        value_n: each row's position in ``values``; -1 for none.
        values: the words of the column.
        place: returns where a row is, for messages.

    Raises:
        DataError: an owner has two values, or none.
    """
    row_m = np.flatnonzero((owner_n >= 0) & (value_n >= 0))
    known, first = np.unique(owner_n[row_m], return_index=True)
    value_N = np.full(len(owners), -1)
    value_N[known] = value_n[row_m[first]]
    other = row_m[value_n[row_m] != value_N[owner_n[row_m]]]
    if len(other):
        row, owner = int(other[0]), int(owner_n[other[0]])
        raise DataError(
            f"{place(row)}: client {owners[owner]!r} has {values[int(value_n[row])]!r} here, and "
            f"{values[int(value_N[owner])]!r} above. Give all rows of a client the same value."
        )
    if (value_N < 0).any():
        owner = int(value_N.argmin())
        raise DataError(
            f"{place(int((owner_n == owner).argmax()))}: client {owners[owner]!r} has no value in any row. Fill it in."
        )
    return {owner: values[int(value)] for owner, value in zip(owners, value_N, strict=True)}
