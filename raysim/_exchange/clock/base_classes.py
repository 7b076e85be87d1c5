"""Base classes of the plug-ins for simulated time: distributions, availability, and waiting rules.

Times are whole nanoseconds (int64), so that sums are the same on every machine. Sums that are mathematically equal may
then differ by a few nanoseconds: three tasks of 1/3 s end just before one of 1 s. To order two moments, compare their
``ClientTimes.moment``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, ClassVar, Union

import numpy as np
from pydantic import Field
from torch import Tensor

from raysim._core.plugin import MissingMethod, Plugin, Positive

SECOND = 1_000_000_000
NEVER = 1 << 62
"""A time that is never reached. Durations can be added to it without overflow."""

LONGEST = 1e8
"""The longest task or message, in seconds: three years. The sum of a few hundred still fits into 64 bits."""

Seconds = Annotated[float, Field(gt=0, le=LONGEST, allow_inf_nan=False)]
SecondsOrZero = Annotated[float, Field(ge=0, le=LONGEST, allow_inf_nan=False)]


class NoMoreRounds(RuntimeError):
    """The run ends here: no client will be available again, or simulated time has reached its limit."""


def require_time(now: int) -> None:
    """Raise NoMoreRounds if simulated time has reached its limit."""
    if now >= NEVER:
        raise NoMoreRounds(
            f"Simulated time is counted up to {NEVER / SECOND:.2g} s (146 years): the run ends here."
        )


class Distribution(Plugin):
    """A positive number for each device, such as its speed, or for each of its tasks."""

    known: ClassVar[bool] = False
    """True if each client has one given number. Such numbers are not drawn, so single tasks have none."""
    continuous: ClassVar[bool] = False
    """True if numbers are drawn from a continuous distribution. They are stored as float32."""

    def rows(self) -> int:
        """Number of clients in a table; 0 if the numbers are not read from one."""
        return 0

    def names(self) -> Sequence[str]:
        """Names of the devices in a table, in its order; () if it has none."""
        return ()

    def unit(self, field: str) -> float:
        """Factor from the unit of these numbers to that of this field of Devices."""
        return 1.0

    def draw(self, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """The numbers, [C] float64.

        Args:
            key_C: a random key for each.
            ids_C: the clients, for values that are looked up instead of drawn.
        """
        raise MissingMethod.of(self, "draw")

    def fit(self, clients: int) -> None:
        """Raise ConfigError unless there is a number for each of these clients."""

    def fit_by_name(self) -> None:
        """Called in place of ``fit`` if clients find their rows in a table by name."""
        self.fit(self.rows())


Drawn = Union[Positive, Distribution]  # noqa: UP007
"""One number for all clients, or one for each."""

SecondsDrawn = Union[SecondsOrZero, Distribution]  # noqa: UP007
"""The same for times, which may be 0."""


class Availability(Plugin):
    """Availability of devices: a pure function of client and time, so any time can be looked up."""

    def rows(self) -> int:
        """Number of clients in a table; 0 if there is none."""
        return 0

    def names(self) -> Sequence[str]:
        """Names of the devices in a table, in its order; () if it has none. Number ``rows()`` is never available."""
        return ()

    def next(self, at_C: np.ndarray, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """The first time from ``at_C`` on at which each client is available; ``NEVER`` if there is none.

        Args:
            at_C: times in nanoseconds, [C] int64.
            key_C: a random key for each client, the same at any time.
            ids_C: the clients.
        """
        raise MissingMethod.of(self, "next")

    def until(self, at_C: np.ndarray, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """Return the times at which clients that are available at ``at_C`` leave, in nanoseconds, [C] int64."""
        raise MissingMethod.of(self, "until")

    def fit(self, clients: int) -> None:
        """Raise ConfigError if it does not cover this many clients."""

    def fit_by_name(self) -> None:
        """Called in place of ``fit`` if clients find their rows in a table by name."""
        self.fit(self.rows())


class Waiting(Plugin):
    """Selects the clients of a round that the server waits for."""

    ends: ClassVar[bool] = False
    """True if a round ends at a given time, even if no client is done."""

    def fit(self, cohort: int) -> None:
        """Raise ConfigError if a cohort of this size is too small for the rule to be met."""

    def most(self, cohort: int) -> int:
        """The largest number of clients of a cohort that can be counted."""
        return cohort

    def counted(
        self, end_C: np.ndarray, lost_C: np.ndarray, ids_C: np.ndarray, begin: int
    ) -> tuple[np.ndarray, int]:
        """Return the counted clients, [C] bool, and the round's end. If none is counted, the round is skipped.

        Args:
            end_C: when the server receives each client's message, or learns that it is lost, [C] int64.
            lost_C: clients whose messages are lost, [C] bool.
            ids_C: the clients.
            begin: when the round began.
        """
        raise MissingMethod.of(self, "counted")
