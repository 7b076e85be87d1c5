"""Devices that are available in sessions: at random times, or every night."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor

from raysim._core import streams
from raysim._core.plugin import ConfigError, MissingMethod
from raysim._exchange.clock.base_classes import NEVER, SECOND, Availability, Seconds, SecondsOrZero


class Recurring(Availability):
    """One session of a fixed length in every period. It begins at a random time within the slack.

    Each session is drawn by its number, so any time can be looked up directly.
    """

    def shape(self) -> tuple[int, int, int, bool]:
        """Period, length and slack in nanoseconds, and whether clients' periods begin at random moments."""
        raise MissingMethod.of(self, "shape")

    def next(self, at_C: np.ndarray, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """``at_C``, or the start of the next session."""
        number_C = self._period_index(at_C, key_C)
        begin_C = self._session_start(number_C, key_C)
        over_C = at_C >= begin_C + self.shape()[1]
        return np.maximum(at_C, np.where(over_C, self._session_start(number_C + 1, key_C), begin_C))

    def until(self, at_C: np.ndarray, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """The end of the session; ``NEVER`` if sessions follow each other without a pause."""
        period, length, _, _ = self.shape()
        if length == period:
            return np.full(len(at_C), NEVER)
        return self._session_start(self._period_index(at_C, key_C), key_C) + length

    def _period_index(self, at_C: np.ndarray, key_C: Tensor) -> np.ndarray:
        return (at_C + self._phase_offset(key_C)) // self.shape()[0]

    def _session_start(self, number_C: np.ndarray, key_C: Tensor) -> np.ndarray:
        period, _, slack, _ = self.shape()
        late_C = streams.uniform(streams.key(key_C, "session", torch.from_numpy(number_C))).numpy()
        return number_C * period - self._phase_offset(key_C) + (late_C.astype(float) * slack).astype(np.int64)

    def _phase_offset(self, key_C: Tensor) -> np.ndarray:
        period, _, _, spread = self.shape()
        if not spread:
            return np.zeros(len(key_C), np.int64)
        return (streams.uniform(streams.key(key_C, "phase")).numpy().astype(float) * period).astype(np.int64)


@dataclass(frozen=True)
class Sessions(Recurring):
    """Each device is available for ``on`` seconds in every ``on + off``, at random times.

    About the same number is available at any time. Pauses last ``off`` seconds on average, between 0 and twice as long.

    Paper: none; sessions of 300 s with pauses of 600 s are the defaults of APPFL's simulator.

    Args:
        on: length of a session in seconds.
        off: mean length of a pause in seconds.
    """

    example_fields = ({"on": 300.0, "off": 600.0},)

    on: Seconds = 300.0
    off: SecondsOrZero = 600.0

    def shape(self) -> tuple[int, int, int, bool]:
        """Periods that begin at a random time for each client."""
        on, off = round(self.on * SECOND), round(self.off * SECOND)
        return on + off, on, off, True


@dataclass(frozen=True)
class Diurnal(Recurring):
    """Each device is available once a day, at night: for ``on`` seconds, beginning in the first ``spread`` seconds.

    In some hours nearly all devices are available, and in others none, so that the server has to wait.

    Paper: none; Bonawitz and others, 2019, https://arxiv.org/abs/1902.01046, report this of phones that charge at
    night.

    Args:
        on: length of a night in seconds.
        spread: time between the starts of the first and the last device, in seconds.
        day: length of a day in seconds.
    """

    on: Seconds = 8 * 3600.0
    spread: SecondsOrZero = 6 * 3600.0
    day: Seconds = 24 * 3600.0

    def check(self) -> None:
        """Refuse nights that are longer than a day."""
        if self.on + self.spread > self.day:
            raise ConfigError(
                f"Diurnal.on and spread are {self.on + self.spread:g} s together, more than the day of {self.day:g} s. "
                "Use shorter ones."
            )

    def shape(self) -> tuple[int, int, int, bool]:
        """The same day for all clients."""
        return round(self.day * SECOND), round(self.on * SECOND), round(self.spread * SECOND), False
