"""Presents the cohort to a user's rule sorted by client id, the order of the matrices of ``mix`` and ``neighbours``.

Internally a cohort is sorted by the clients' amount of work. A rule that gossips would otherwise see both orders, and
could give one client the weight of another.
"""

from __future__ import annotations

import functools
from typing import Any

import numpy as np

from raysim._core.user_code import traversal
from raysim._core.user_code.names_in_bytecode import names_referenced_by
from raysim._exchange.channel.clients_api import Clients


def rule_uses_gossip(rule: object) -> bool:
    """Return whether the user's code in a rule mentions ``mix`` or ``neighbours``, and so may gossip."""
    objects = (
        value
        for _, value in traversal.walk_object_graph(type(rule), traversal.direct_references, most=20_000)
    )
    uses = (
        names_referenced_by(function.__code__) for function in objects if traversal.is_user_function(function)
    )
    return any({"mix", "neighbours"} & (use.names | use.strings) for use in uses)


class ClientsSortedById:
    """A round's ``Clients``, with everything that has an entry for each client sorted by id."""

    def __init__(self, clients: Clients) -> None:
        vars(self)["_clients"] = clients

    @functools.cached_property
    def _sort_indices_C(self) -> np.ndarray:
        return np.argsort(self._clients.ids)

    @functools.cached_property
    def _unsort_indices_C(self) -> np.ndarray:
        return np.argsort(self._sort_indices_C)

    @property
    def __class__(self) -> type:  # type: ignore[override]
        return Clients

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._clients, name)
        if name in ("ids", "weights", "bits_C", "sent_bits_C"):
            return value[self._sort_indices_C]
        if name == "reports":
            return {key: value_C[self._sort_indices_C] for key, value_C in value.items()}
        return value

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(self._clients, name, value)

    def rows(self, *arguments: Any, **named: Any) -> Any:
        """See ``Clients.rows``."""
        rows = self._clients.rows(*arguments, **named)
        return (
            tuple(part[self._sort_indices_C] for part in rows)
            if isinstance(rows, tuple)
            else rows[self._sort_indices_C]
        )

    def weighted(self, *arguments: Any, weight_C: np.ndarray, **named: Any) -> Any:
        """See ``Clients.weighted``."""
        return self._clients.weighted(*arguments, weight_C=weight_C[self._unsort_indices_C], **named)

    def best(self, *arguments: Any, groups: np.ndarray | None = None) -> Any:
        """See ``Clients.best``."""
        return self._clients.best(
            *arguments, groups=None if groups is None else groups[self._unsort_indices_C]
        )


def clients_view_for_rule(clients: Any, by_id: bool) -> Any:
    """Return ``clients`` for a rule's ``round``, sorted by id if ``by_id``. Asynchronous arrivals keep their order."""
    return ClientsSortedById(clients) if by_id and isinstance(clients, Clients) else clients
