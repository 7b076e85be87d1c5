"""Recorded availability of devices."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from torch import Tensor

from raysim._core.files.path_fields import PathText
from raysim._core.plugin import ConfigError
from raysim._exchange.clock.base_classes import LONGEST, NEVER, SECOND, Availability
from raysim.devices.session_times import session_times
from raysim.devices.table_files import file_mtime_and_size, read_device_table


class SessionTimes(NamedTuple):
    """All sessions, client after client and in their order, in nanoseconds."""

    first_N: np.ndarray  # each client's first session; then one for a client without any; then the total
    start_n: np.ndarray
    end_n: np.ndarray


@dataclass(frozen=True)
class Trace(Availability):
    """Sessions from a table with the columns ``client``, ``start`` and ``end``: CSV, .xlsx, .jsonl or Parquet.

    Times are seconds from the beginning of the run, in the unit of the column's header, such as ``start_min``, or
    written like 1:30:00. Dates and seconds since 1970 count from the first session in the file; dates such as
    01/02/2024 are refused if the file leaves open whether the day comes first. A column ``duration`` may replace
    ``end``. Sessions come in any order, and those of a device that overlap are joined. A device with an empty ``start``
    and ``end`` is never available.

    Paper: none.

    Args:
        path: path of the file.
        repeat: start again after the last session of all clients. Otherwise the run ends there.
        clients: column with the clients' numbers from 0, or with names of devices. If the clients have names, each gets
            the device of its name, and those without one are never available. Otherwise devices go to clients in
            the order of their first rows.
    """

    example_fields = ()

    path: PathText
    repeat: bool = False
    clients: str = "client"

    def rows(self) -> int:
        """Number of clients in the file."""
        return read_device_table(self.path, self.clients).devices

    def names(self) -> Sequence[str]:
        """Names of the devices in the file."""
        return read_device_table(self.path, self.clients).names

    def fit(self, clients: int) -> None:
        """Refuse a trace that lacks clients, or has sessions that end before they begin."""
        read_device_table(self.path, self.clients).require_assignable_devices(self.path, clients)
        self.fit_by_name()

    def fit_by_name(self) -> None:
        """Refuse a trace without sessions, or with some that end before they begin."""
        table = read_device_table(self.path, self.clients)
        start_n, end_n = session_times(table.source)
        last = np.nanmax(end_n, initial=0)
        if last > LONGEST:
            raise ConfigError(
                f"{self.path}: a session ends at {last:.0f} s, but times count from the beginning of the run, up to "
                f"{LONGEST:.0f} s. If they are dates, make sure that all of them are."
            )
        if (end_n < start_n).any():
            who = table.client_n[(end_n < start_n).argmax()]
            raise ConfigError(
                f"{self.path}: a session of client {repr(table.names[who]) if table.names else who} ends before it "
                "begins. Its end must be larger."
            )
        if not (end_n > start_n).any():
            raise ConfigError(f"{self.path} has no session, so that no client is ever available. Add some.")

    def _load_sessions(self) -> SessionTimes:
        return _read_sessions(self.path, self.clients, file_mtime_and_size(self.path))

    def next(self, at_C: np.ndarray, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """``at_C``, or the start of the next session."""
        sessions = self._load_sessions()
        before_C, time_C = self._repeat_offset_and_time(sessions, at_C)
        place_C = self._next_session_index(sessions, time_C, ids_C)
        first_C, last_C = sessions.first_N[ids_C], sessions.first_N[ids_C + 1]
        gone_C = place_C == last_C
        start_C = sessions.start_n[np.where(first_C == last_C, 0, np.where(gone_C, first_C, place_C))]
        found_C = before_C + np.where(gone_C, start_C + sessions.end_n.max(), np.maximum(time_C, start_C))
        return np.where(first_C == last_C if self.repeat else gone_C, NEVER, found_C)

    def until(self, at_C: np.ndarray, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """The end of the session."""
        sessions = self._load_sessions()
        before_C, time_C = self._repeat_offset_and_time(sessions, at_C)
        end_C = sessions.end_n[self._next_session_index(sessions, time_C, ids_C)]
        if not self.repeat:
            return before_C + end_C
        length, first_C = sessions.end_n.max(), sessions.first_N[ids_C]
        goes_on_C = (end_C == length) & (sessions.start_n[first_C] == 0)  # into the next repetition
        end_C = np.where(goes_on_C, length + sessions.end_n[first_C], end_C)
        always_C = goes_on_C & (sessions.end_n[first_C] == length)
        return np.where(always_C, NEVER, before_C + end_C)

    def _repeat_offset_and_time(
        self, sessions: SessionTimes, at_C: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Duration of earlier repetitions of the trace, and the time within this one."""
        if not self.repeat:
            return np.zeros_like(at_C), at_C
        length = sessions.end_n.max()
        return at_C // length * length, at_C % length

    def _next_session_index(
        self, sessions: SessionTimes, time_C: np.ndarray, ids_C: np.ndarray
    ) -> np.ndarray:
        """Index of each client's first session that ends after this time; one past its last if none does."""
        low_C, high_C = sessions.first_N[ids_C], sessions.first_N[ids_C + 1]
        while (low_C < high_C).any():
            middle_C = np.minimum((low_C + high_C) // 2, len(sessions.end_n) - 1)
            later_C = (sessions.end_n[middle_C] > time_C) | (low_C == high_C)
            low_C, high_C = (
                np.where(later_C, low_C, middle_C + 1),
                np.where(later_C, np.minimum(high_C, middle_C), high_C),
            )
        return low_C


@functools.lru_cache(maxsize=4)
def _read_sessions(path: str, clients: str, _: tuple[int, int]) -> SessionTimes:
    """All sessions. Those that overlap, or follow each other without a pause, become one."""
    import pandas as pd

    table = read_device_table(path, clients)
    start_n, end_n = session_times(table.source)
    order = np.lexsort((start_n, table.client_n))
    order = order[(end_n > start_n)[order]]
    client_n = table.client_n[order]
    start_n, end_n = (np.rint(a[order] * SECOND).astype(np.int64) for a in (start_n, end_n))
    end_n = pd.Series(end_n).groupby(client_n).cummax().to_numpy()  # of this session and all before it
    goes_on_n = (start_n[1:] <= end_n[:-1]) & (client_n[1:] == client_n[:-1])
    first_n, last_n = np.concatenate([[True], ~goes_on_n]), np.concatenate([~goes_on_n, [True]])
    # One extra client, without sessions.
    number_N = np.bincount(client_n[first_n], minlength=table.devices + 1)
    return SessionTimes(np.concatenate([[0], np.cumsum(number_N)]), start_n[first_n], end_n[last_n])
