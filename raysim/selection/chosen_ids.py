"""Validates the clients that a selection returns, and converts them to integer ids."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import numpy as np
from torch import Tensor

from raysim._core.plugin import ConfigError, shown
from raysim.selection.reachable_clients import Reach


class Roll:
    """The clients of a run by name. Names are looked up when they are first needed.

    Args:
        total: number of clients.
        names: returns their names, [N], or None if they have none.
    """

    def __init__(self, total: int, names: Callable[[], np.ndarray | None]) -> None:
        self.total, self._names = total, names

    @functools.cached_property
    def names_N(self) -> np.ndarray:
        """Each client's name."""
        names_N = self._names()
        if names_N is None:
            raise ConfigError(
                "Simulation.selection uses the clients' names, but they have none: that needs data with named owners, "
                f"each of which is one client. Use their numbers, 0 to {self.total - 1}."
            )
        return names_N

    @functools.cached_property
    def numbers(self) -> dict[str, int]:
        """Each client's number by its name."""
        return {str(name): i for i, name in enumerate(self.names_N)}


def parse_selected_cohort(
    returned: Any, roll: Roll, reach: Reach, who: str
) -> tuple[np.ndarray, np.ndarray | None]:
    """Return the clients that a selection has chosen by increasing number, and their weights if it gave any.

    Args:
        returned: the result of ``Selection.choose``.
        roll: the clients' names.
        reach: who can be chosen.
        who: the selection's name, for messages.

    Raises:
        ConfigError: these are not available clients, with weights above 0.
    """
    what = f"In round {reach.round} the selection {who} returned"
    ids_C = resolve_client_ids(returned, roll, what)
    require_available(ids_C if isinstance(returned, Mapping) else np.unique(ids_C), reach, what)
    order = np.argsort(ids_C)
    if not isinstance(returned, Mapping):
        return ids_C[order], None
    try:
        weight_C = np.array([float(weight) for weight in returned.values()])
    except (TypeError, ValueError, RuntimeError):
        weight_C = np.array([np.nan])
    if not (np.isfinite(weight_C) & (weight_C > 0)).all():
        raise ConfigError(
            f"{what} the weights {shown(list(returned.values()))}. Each must be a finite number above 0."
        )
    return ids_C[order], weight_C[order]


def resolve_client_ids(clients: Any, roll: Roll, what: str) -> np.ndarray:
    """Return the numbers of clients that are given by number, by name or as a mask, int64.

    Raises:
        ConfigError: they are given otherwise, or there are no such clients. ``what`` begins the message.
    """
    given = _as_array_or_none(clients)
    if given is not None and given.shape == (0,):
        return np.empty(0, np.int64)
    if given is not None and given.dtype == bool and given.shape == (roll.total,):
        return np.flatnonzero(given)
    if given is not None and given.ndim == 1 and given.dtype.kind == "U":
        unknown = [name for name in given.tolist() if name not in roll.numbers]
        if unknown:
            raise ConfigError(
                f"{what} {unknown[0]!r}, but no client that trains has this name. Known: {shown(list(roll.numbers))}."
            )
        return np.array([roll.numbers[name] for name in given.tolist()], np.int64)
    if given is None or given.ndim != 1 or given.dtype.kind not in "iu":
        raise ConfigError(
            f"{what} {shown(clients)}. Clients are a list of whole numbers or of names, or a mask with {roll.total} "
            "entries; [] stands for none."
        )
    outside = given[(given < 0) | (given >= roll.total)]
    if len(outside):
        raise ConfigError(
            f"{what} client {outside[0]}, but the clients that train are 0 to {roll.total - 1}."
        )
    return given.astype(np.int64)


def _as_array_or_none(clients: Any) -> np.ndarray | None:
    """Return a collection as an array; None if it is no collection, or its entries have different shapes."""
    if isinstance(clients, Tensor):
        return clients.detach().cpu().numpy()
    if isinstance(clients, np.ndarray) and clients.dtype != object:
        return clients
    if isinstance(clients, (str, bytes)) or not isinstance(clients, Iterable):
        return None
    try:
        entries = list(clients)
        # A set of names has another order in each process.
        return np.array(sorted(entries) if isinstance(clients, (set, frozenset)) else entries)
    except (TypeError, ValueError):
        return None


def require_available(ids_C: np.ndarray, reach: Reach, what: str) -> None:
    """Refuse clients that are listed twice or cannot be reached. ``what`` begins the message."""
    ordered_C = np.sort(ids_C)
    twice = ordered_C[1:][ordered_C[1:] == ordered_C[:-1]]
    if len(twice):
        raise ConfigError(f"{what} client {twice[0]} more than once. Name each client once.")
    away = ids_C[~reach.has(ids_C)]
    if len(away):
        spent = reach.eligible_N is not None and not reach.eligible_N[away[0]]
        raise ConfigError(
            f"{what} client {away[0]}, which {'may no longer take part' if spent else 'is offline'}. Choose among "
            "pool.available_N, or keep those that are left by pool.available(clients)."
        )
