"""Halton points that cover the unit cube evenly. They use only raysim's random streams, so SciPy cannot change them."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from raysim._core import streams


def halton_draws(paths: Sequence[str], number: int, *key: int | str) -> np.ndarray:
    """Return the first points of Halton's sequence, shifted at random modulo 1: [number, paths], in [0, 1).

    Args:
        paths: a field for each coordinate; their order does not matter.
        number: how many points; more of them begin with the same ones.
        key: the seed of the shift, and what else it depends on.
    """
    from scipy.stats import qmc  # imported late, because it takes a second

    in_order = sorted(paths)
    points_ND = qmc.Halton(len(paths), scramble=False).random(number)
    shift_D = np.array([float(streams.uniform(streams.key(*key, "halton", path), 1)) for path in in_order])
    return ((points_ND + shift_D) % 1)[:, [in_order.index(path) for path in paths]]


def even_draws(paths: Sequence[str], number: int, *key: int | str) -> np.ndarray:
    """Return ``halton_draws``, each coordinate moved to the middle of its own one of ``number`` equal intervals."""
    ranks_ND = halton_draws(paths, number, *key).argsort(0).argsort(0)
    return (ranks_ND + 0.5) / number
