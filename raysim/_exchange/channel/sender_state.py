"""The senders of a message: their random keys, their memory of earlier messages, and which of them are Byzantine."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Union

import numpy as np
import torch
from pydantic import BeforeValidator, Field
from torch import Tensor

from raysim._clients.cohort import Cohort
from raysim._core import streams
from raysim._core.plugin import ConfigError
from raysim._core.values_by_client_name import ClientList
from raysim._exchange.channel.parameter_shapes import NamedShapes


def _reject_integer_count(value: Any) -> Any:
    if isinstance(value, int) and value:
        raise ValueError(f"a share of all clients such as 0.1, or a list of clients such as [{value}]")
    return value


Share = Annotated[float, BeforeValidator(_reject_integer_count), Field(ge=0, le=1)]
Hostile = Union[Share, ClientList]  # noqa: UP007
"""The attackers: a fraction of all clients, drawn once, or a list of client numbers or names."""

MODEL = "model"
"""The word in ``Transform.watches`` and ``Sender.known`` for the global model."""


class Sender:
    """The clients of a block that send one message, or the server (a block of one).

    Args:
        ids_C: the senders.
        key_C: a random key for each in this round and message, or a function that returns them when they are needed.
        memory: (name, fill_P) -> rows [C, len(fill_P)] that senders keep from round to round, to be written in place.
        shapes: shapes of the model's parameters, which follow each other in a row; in a run, ``NamedShapes``.
        population: number of clients in the experiment, and its seed.
        known: values from ``Transform.told`` and ``Transform.watches``.
        report: (name, value_C) -> None, adds a number for each client to this round's metrics.
        round: the round in which the first of the clients began its work, from 0.
    """

    def __init__(
        self,
        ids_C: np.ndarray,
        key_C: Tensor | Callable[[], Tensor],
        memory: Callable[[str, Tensor], Tensor],
        shapes: list[torch.Size],
        population: tuple[int, int] = (1, 0),
        known: Mapping[str, Tensor] | None = None,
        report: Callable[[str, Tensor], None] = lambda name, value_C: None,
        round: int = 0,
    ) -> None:
        self.ids_C, self.shapes, self.population, self._key = ids_C, shapes, population, key_C
        self.known = known or {}
        self.round = round
        self._memory, self.report = memory, report

    def __len__(self) -> int:
        return len(self.ids_C)

    @functools.cached_property
    def key_C(self) -> Tensor:
        """The random keys. They are only made if needed, since this takes a few dozen small operations."""
        return self._key() if callable(self._key) else self._key

    @property
    def x_P(self) -> Tensor:
        """The global model as the senders received it, in the columns of their rows; see ``Transform.watches``."""
        if MODEL not in self.known or len(self.known[MODEL]) != sum(shape.numel() for shape in self.shapes):
            raise ConfigError(
                'Sender.x_P is the global model for a transform whose class has watches = ("model",), on rows that '
                "clients send to the server. Declare that, and put it into Simulation.uplink, outside TileTopK."
            )
        return self.known[MODEL]

    def key(self, purpose: str) -> Tensor:
        """A random key for each sender, [C], for one purpose of this message."""
        return streams.key(self.key_C, purpose)

    def memory(self, name: str, fill_P: Tensor) -> Tensor:
        """Rows [C, len(fill_P)] that are kept until the next message of this kind; ``fill_P`` at first."""
        return self._memory(name, fill_P)

    def within(self, name: str, shapes: list[torch.Size] | None = None) -> Sender:
        """The same senders with separate keys and memory for a part of the work, whose rows may have other shapes."""
        memory = lambda inner, fill_P: self._memory(f"{name}.{inner}", fill_P)
        key = lambda: self.key(name)
        shapes = self.shapes if shapes is None else shapes
        return Sender(self.ids_C, key, memory, shapes, self.population, self.known, self.report, self.round)

    def hostile(self, hostile: float | tuple[int | str, ...]) -> Tensor:
        """Byzantine senders, [C] bool."""
        return torch.from_numpy(np.isin(self.ids_C, hostile_ids(hostile, *self.population)))

    @classmethod
    def of(
        cls, cohort: Cohort, name: str, known: Mapping[str, Tensor] | None = None, repeat: int = 0
    ) -> Sender:
        """Return a cohort's clients as senders of the message ``name``; each ``repeat`` in a round has other keys."""
        memory = lambda inner, fill_P: cohort.state.rows(f"{name}.{inner}", fill_P)
        population = (cohort.total, cohort.seed)
        key = lambda: cohort.key(name_with_repeat_suffix(name, repeat))
        round = cohort.plan.began(cohort.begin)
        shapes = NamedShapes(cohort.trained_shapes, cohort.names)
        return cls(cohort.ids_C, key, memory, shapes, population, known, cohort.report, round)


def name_with_repeat_suffix(message: str, repeat: int) -> str:
    """Return the purpose of a message's keys, if it has been sent so often in this round."""
    return f"{message}, repeat {repeat}" if repeat else message


@functools.lru_cache(maxsize=8)
def hostile_ids(hostile: float | tuple[int | str, ...], clients: int, seed: int) -> np.ndarray:
    """Numbers of the Byzantine clients, in increasing order: those given, or a share drawn once for the experiment.

    Names must have been replaced by numbers, as they are in the transforms of a run's ``Channel``.
    """
    if isinstance(hostile, tuple):
        return np.unique(np.array(hostile, np.int64))
    return streams.choice(streams.key(seed, "hostile"), clients, round(hostile * clients)).numpy()
