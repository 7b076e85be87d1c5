"""Measured values: a column of a table with a row for each client."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from torch import Tensor

from raysim._core.files.path_fields import PathText
from raysim._core.plugin import ConfigError
from raysim._exchange.clock.base_classes import Distribution
from raysim.devices.table_files import column_to_floats, find_column, read_device_table
from raysim.devices.units import Quantity, factor

QUANTITIES: dict[str, Quantity] = {"up": "rate", "down": "rate", "latency": "time"}


@dataclass(frozen=True)
class Column(Distribution):
    """Each client's value, from a column of a table with a row for each client: CSV, .xlsx, .jsonl or Parquet.

    Rates and times are converted from the unit in the column's header, such as ``up_mbps``, ``uploadMbps`` or
    ``latency (ms)``. Without one they are bits per second and seconds, with a warning if the header has a word that may
    be an unknown unit. Speeds are used in the column's own unit.

    Paper: none.

    Args:
        path: path of the file.
        column: name of the column, such as "speed", "up" or "down"; the unit may be left out.
        clients: column with the clients' numbers from 0, or with names of devices. If the clients have names, each gets
            the device of its name, also if names are numbers. Otherwise devices go to clients in the order of their
            rows.
    """

    example_fields = ()
    known = True

    path: PathText
    column: str
    clients: str = "client"

    def rows(self) -> int:
        """Number of clients in the file."""
        return read_device_table(self.path, self.clients).devices

    def names(self) -> Sequence[str]:
        """Names of the devices in the file."""
        return read_device_table(self.path, self.clients).names

    def unit(self, field: str) -> float:
        """Factor from the column's unit to that of the field."""
        column, wanted = (
            find_column(read_device_table(self.path, self.clients).source, self.column),
            QUANTITIES.get(field, "ratio"),
        )
        lasts = column.dtype.kind == "m"  # durations, which are read as seconds
        try:
            return factor("seconds (s)" if lasts else str(column.name), wanted)
        except ConfigError as error:
            raise ConfigError(f"Devices.{field}: {self.path}: {error}") from None

    def fit(self, clients: int) -> None:
        """Refuse a table without exactly one positive number for each client."""
        read_device_table(self.path, self.clients).require_assignable_devices(self.path, clients)
        self.fit_by_name()

    def fit_by_name(self) -> None:
        """Refuse a table without exactly one positive number for each of its devices."""
        table, value_n = read_device_table(self.path, self.clients), self._read_values()
        name = lambda client: repr(table.names[client]) if table.names else client
        twice = np.flatnonzero(np.bincount(table.client_n) > 1)
        if len(twice):
            raise ConfigError(f"{self.path} has two rows for client {name(twice[0])}. Keep one.")
        if (value_n <= 0).any():
            who = table.client_n[(value_n <= 0).argmax()]
            raise ConfigError(
                f"{self.path}: {self.column!r} of client {name(who)} is 0. Every device needs a number above 0."
            )

    def draw(self, key_C: Tensor, ids_C: np.ndarray) -> np.ndarray:
        """The clients' numbers from the file."""
        value_n = self._read_values()
        value_N = np.empty(len(value_n))
        value_N[read_device_table(self.path, self.clients).client_n] = value_n
        return value_N[ids_C]

    def _read_values(self) -> np.ndarray:
        source = read_device_table(self.path, self.clients).source
        return column_to_floats(source, find_column(source, self.column))
