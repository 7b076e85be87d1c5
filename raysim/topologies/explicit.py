"""A given mixing matrix."""

from __future__ import annotations

import functools
import warnings
from dataclasses import dataclass
from typing import Any

import numpy as np
from scipy.sparse import csr_array, issparse

from raysim._core.interfaces import Topology
from raysim._core.plugin import ConfigError, shown
from raysim._core.warning_categories import DataWarning
from raysim.topologies.weights import read_only

TOLERANCE = 1e-6
"""Largest difference of a row's or column's sum from 1."""


@dataclass(frozen=True)
class ExplicitMixing(Topology):
    """Your own doubly stochastic, connected mixing matrix: x_i ← Σ_j w_ij x_j.

    Weights are not negative, rows and columns sum to 1 (within 1e-6), and there is a path between any two clients.
    The identity is allowed too: without communication this is Local SGD between two averages. The matrix is stored as
    numbers, so that it fits into a file; for thousands of clients, derive a class from Topology instead.

    Paper: none. You define it.

    Args:
        matrix: W as a list of rows, where row i has client i's weights; in Python also a dense or sparse array.
    """

    matrix: tuple[tuple[float, ...], ...]

    def __post_init__(self) -> None:
        """Convert arrays and lists to tuples, then check as usual."""
        _warn_of_named_rows(self.matrix)
        object.__setattr__(self, "matrix", _rows(self.matrix))
        super().__post_init__()

    def __repr__(self) -> str:
        return f"ExplicitMixing({len(self.matrix)} x {len(self.matrix)})"

    def check(self) -> None:
        """Require a doubly stochastic, connected matrix."""
        W = np.array(self.matrix)
        if (W < 0).any() or not np.isfinite(W).all():
            i, j = np.argwhere(~(W >= 0) | ~np.isfinite(W))[0]
            raise ConfigError(
                f"ExplicitMixing.matrix must not have negative weights, got {W[i, j]:g} in row {i}, column {j}."
            )
        for axis, what in ((1, "row"), (0, "column")):
            total = W.sum(axis)
            worst = int(np.abs(total - 1).argmax())
            if abs(total[worst] - 1) > TOLERANCE:
                raise ConfigError(
                    f"ExplicitMixing.matrix needs rows and columns that sum to 1, but {what} {worst} sums to "
                    f"{total[worst]:.9g}. The topology Graph computes Metropolis weights from edges."
                )
        from scipy.sparse.csgraph import connected_components  # imported late, because it is slow

        parts, part_N = connected_components(csr_array(W), directed=False)
        if parts > 1 and not np.array_equal(W, np.eye(len(W))):
            apart = int((part_N != part_N[0]).argmax())
            raise ConfigError(
                f"ExplicitMixing.matrix is not connected: it has {parts} parts, so clients 0 and {apart} never "
                "agree. Connect the parts (or use the identity for no mixing at all)."
            )

    def fit(self, clients: int) -> None:
        """Require one row per client."""
        if len(self.matrix) != clients:
            raise ConfigError(
                f"ExplicitMixing.matrix is {len(self.matrix)} x {len(self.matrix)}, but there are {clients} clients. "
                "Give one row and one column per client."
            )

    def mixing(self, clients: int, round: int) -> csr_array:
        """Return W, which is the same in every round."""
        self.fit(clients)
        return self._sparse_matrix

    @functools.cached_property
    def _sparse_matrix(self) -> csr_array:
        return read_only(csr_array(np.array(self.matrix)))


def _warn_of_named_rows(matrix: Any) -> None:
    """Warn of a DataFrame whose rows have names: a topology knows its clients only by number."""
    if hasattr(matrix, "iloc") and list(matrix.index) != list(range(len(matrix))):
        warnings.warn(
            "ExplicitMixing.matrix has names in its index, but its rows and columns go to the clients in their order. "
            "With their names in that order, write matrix.loc[names, names].to_numpy().",
            DataWarning,
            stacklevel=4,
        )


def _rows(matrix: Any) -> tuple[tuple[float, ...], ...]:
    """Convert lists, tuples or an array to square rows of numbers."""
    try:
        W = np.asarray(matrix.toarray() if issparse(matrix) else matrix, np.float64)  # type: ignore[union-attr]
    except (TypeError, ValueError):
        raise ConfigError(
            f"ExplicitMixing.matrix must be a list of rows of numbers, all of one length, got {shown(matrix)}."
        ) from None
    if W.ndim != 2 or W.shape[0] != W.shape[1] or not W.size:
        raise ConfigError(
            f"ExplicitMixing.matrix must be square, one row and one column per client, got shape {W.shape}."
        )
    return tuple(map(tuple, W.tolist()))
