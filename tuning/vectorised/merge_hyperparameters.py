"""Merges the hyperparameters of several trials into per-row values for their vectorised batch.

A value that all trials share stays as it is. Numbers that differ become a column, vectors that differ become rows, and
a plug-in with different numbers becomes a copy that holds columns.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch import Tensor

from raysim._clients.broadcast_table import Table
from raysim._clients.rows.neighbour_rows import SentRows
from raysim._clients.training.per_trial_hyperparameters import copy_with_per_row_values
from raysim._core.common.equality import values_equal
from raysim._core.plugin import Plugin, fields_of


class NotStackable(Exception):
    """Experiments cannot train as one stack; the message gives the reason."""


class PerTrialValues:
    """A number or vector for each trial.

    Args:
        value_T: numbers [T, 1] or vectors [T, width].
        device: device of the stack.
    """

    def __init__(self, value_T: Tensor, device: torch.device) -> None:
        self.value_T = value_T.to(device)
        self._rows: dict[tuple[int, int], Tensor] = {}

    def rows(self, first: int, last: int, clients: int) -> Tensor:
        """Return the values of trials first..last-1 for each client: [clients (last - first), width]."""
        need, key = clients * (last - first), (first, last)
        if key not in self._rows or len(self._rows[key]) < need:
            self._rows[key] = self.value_T[first:last].repeat(clients, 1)
        return self._rows[key][:need]


@dataclasses.dataclass
class PerTrialPlugin:
    """A plug-in with fields that differ between trials.

    Args:
        plugin: the first trial's plug-in.
        fields: merged values of the fields that differ.
    """

    plugin: Plugin
    fields: dict[str, Any]

    def rows(self, first: int, last: int, clients: int) -> Any:
        """Return the plug-in with columns for trials first..last-1 of each client."""
        return copy_with_per_row_values(
            self.plugin, **{n: v.rows(first, last, clients) for n, v in self.fields.items()}
        )


class PerTrialTables:
    """A table of rows for each trial; each client receives one row.

    Args:
        tables: tables with the same number of rows.
        device: device of the stack.
    """

    def __init__(self, tables: Sequence[Table], device: torch.device) -> None:
        self.rows_TGP = torch.stack([t.rows_GP for t in tables]).to(device)
        self.group_TN = np.stack([t.group_N for t in tables])

    def rows(self, first: int, last: int, clients: int) -> Table:
        """Return the tables of trials first..last-1 as one."""
        groups: Any = TableRowIndices(self.group_TN[first:last], self.rows_TGP.shape[1])
        return Table(self.rows_TGP[first:last].flatten(0, 1), groups)


@dataclasses.dataclass
class TableRowIndices:
    """The row of the joined tables that each row of a stack receives.

    Args:
        group_TN: row of the trial's own table, by trial and client.
        number: rows of each table.
    """

    group_TN: np.ndarray
    number: int

    def __len__(self) -> int:
        """The number of clients."""
        return self.group_TN.shape[1]

    def __getitem__(self, ids_C: np.ndarray) -> np.ndarray:
        """Index by the clients of a stack, ordered by client, then by trial."""
        trial_C = np.arange(len(ids_C)) % len(self.group_TN)
        return self.group_TN[trial_C, ids_C] + trial_C * self.number


def expand_for_trial_rows(value: Any, first: int, last: int, clients: int) -> Any:
    """Return a merged value for the rows of trials first..last-1."""
    return (
        value.rows(first, last, clients)
        if isinstance(value, (PerTrialValues, PerTrialPlugin, PerTrialTables))
        else value
    )


def merge_values(values: Sequence[Any], device: torch.device, what: str = "a value") -> Any:
    """Merge the values of all trials; ``expand_for_trial_rows`` returns the result for the rows of a stack.

    Raises:
        NotStackable: the values differ in a way that cannot be stored per row.
    """
    first = values[0]
    if isinstance(first, SentRows):
        raise NotStackable("clients read their neighbours' rows one by one")
    if all(values_equal(first, v) for v in values[1:]):
        return first
    if any(v is None for v in values):
        raise NotStackable("some of them leave out a part of the update, as with a coefficient of 0")
    if any(type(v) is not type(first) for v in values):
        raise NotStackable(f"{what} is of different kinds ({_type_names(values)})")
    if isinstance(first, float):
        return PerTrialValues(torch.tensor(values, dtype=torch.float32).unsqueeze(1), device)
    if isinstance(first, Tensor):
        return _merge_tensors(values, device, what)
    if isinstance(first, Table) and all(t.rows_GP.shape == first.rows_GP.shape for t in values):
        return PerTrialTables(values, device)
    if isinstance(first, Plugin):
        return _merge_plugins(values, device, what)
    raise NotStackable(f"{what} differs, and is no number ({_type_names(values)})")


def _merge_tensors(values: Sequence[Tensor], device: torch.device, what: str) -> PerTrialValues:
    first = values[0]
    if any(v.shape != first.shape or v.dtype != first.dtype for v in values) or first.dim() > 1:
        raise NotStackable(f"{what} differs in a tensor of shape {tuple(first.shape)}")
    if not first.dtype.is_floating_point:
        raise NotStackable(f"{what} differs in a tensor of {first.dtype}")
    return PerTrialValues(torch.stack([v.reshape(-1) for v in values]), device)


def _merge_plugins(values: Sequence[Plugin], device: torch.device, what: str) -> PerTrialPlugin:
    columns = {
        name: merge_values([getattr(v, name) for v in values], device, f"{what}.{name}")
        for name in differing_fields(values)
    }
    return PerTrialPlugin(values[0], columns)


def differing_fields(plugins: Sequence[Any]) -> list[str]:
    """Return the names of fields in which plug-ins of one class differ."""
    names = [f.name for f in fields_of(type(plugins[0]))]
    if not names and not all(values_equal(plugins[0], p) for p in plugins[1:]):
        raise NotStackable(f"{type(plugins[0]).__name__} differs, and has no fields that show how")
    return [
        n for n in names if any(not values_equal(getattr(plugins[0], n), getattr(p, n)) for p in plugins[1:])
    ]


def _type_names(values: Sequence[Any]) -> str:
    return ", ".join(sorted({type(v).__name__ for v in values}))
