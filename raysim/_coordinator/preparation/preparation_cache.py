"""Lets the trials of a sweep share the data and the checked network that one of them has prepared."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Literal, TypeVar, get_args

from raysim._core.common.equality import values_equal
from raysim._core.files.job_input_cache import compute_once_per_job
from raysim._exchange.channel.transform_base_classes import can_poison_data
from raysim._experiment import secret_noise
from raysim._experiment.carried_encoding import data_for_network
from raysim._experiment.storage.effects_of_field_changes import Effect, fields_without_effects
from raysim.data.common.job_data_cache import content_cache_key

if TYPE_CHECKING:
    from raysim._experiment.simulation import Simulation

T = TypeVar("T")
Piece = Literal["data", "fingerprints", "network"]
_LATER = Effect.ROUND | Effect.ROUNDING | Effect.MEASURING | Effect.END | Effect.OUTPUT
_MAY_DIFFER = {"data": _LATER | Effect.NETWORK, "fingerprints": _LATER | Effect.NETWORK, "network": _LATER}
"""Effects of the fields that a piece does not depend on."""
_CURRENT: ContextVar[PreparationCache | None] = ContextVar("reuse", default=None)


class PreparationCache:
    """The pieces of the last experiments that were prepared.

    Args:
        most: how many of each to keep: as many as run at once, so that keeping them takes no more memory.
    """

    def __init__(self, most: int = 1) -> None:
        self._most = most
        self._kept: dict[Piece, list[tuple[list[Any], Any]]] = {piece: [] for piece in get_args(Piece)}

    @contextlib.contextmanager
    def active(self) -> Iterator[None]:
        """Share pieces among the experiments that this thread prepares within the context."""
        token = _CURRENT.set(self)
        try:
            yield
        finally:
            _CURRENT.reset(token)

    def get(self, piece: Piece, sim: Simulation, make: Callable[[], T]) -> T:
        """Return the piece of an experiment that is equal in all that matters, or else make it."""
        key = list(fields_without_effects(sim, _MAY_DIFFER[piece]).values())
        key += [
            secret_noise.needs_public_encoding(sim),
            getattr(data_for_network(sim.data, sim.model), "carried_encoding", ""),
        ]
        if any(map(can_poison_data, sim.uplink)):
            key.append(sim.uplink)
        kept = self._kept[piece]
        if found := [value for other, value in kept if values_equal(key, other)]:
            return found[0]
        for each in self._kept.values() if piece == "data" else [kept]:  # a network holds a view of its data
            del each[self._most - 1 :]
        name = content_cache_key(piece, key) if piece == "fingerprints" else None
        kept.insert(0, (key, compute_once_per_job(name, make)))
        return kept[0][1]


def get_or_make(piece: Piece, sim: Simulation, make: Callable[[], T]) -> T:
    """Return ``make()``, or within ``PreparationCache.active`` an earlier result."""
    reuse = _CURRENT.get()
    # The user's functions may change the data sets that they get, and own code decides what a row holds.
    apart = sim.local.train or sim.evaluation.function or (piece == "network" and sim.local.is_own)
    return make() if reuse is None or apart else reuse.get(piece, sim, make)
