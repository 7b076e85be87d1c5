"""The kinds of client in a run: their checked networks, and who has which (see ``_core/client_kinds.py``)."""

from __future__ import annotations

import functools
from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor

from raysim._clients.neural_network.functional_call import NetworkFacts
from raysim._core.client_kinds import Kind

SERVER = -1
"""Stands for the server's own network where the number of a kind is expected."""


@dataclass(frozen=True)
class CheckedNetwork:
    """What was found out about a kind's network before the run.

    Args:
        facts: how to call it.
        backend: its backend.
        shapes: of the tensors in its row.
        statistics: number of running statistics at the end of its row.
        names: of the tensors in its row.
    """

    facts: NetworkFacts
    backend: str
    shapes: tuple[torch.Size, ...]
    statistics: int
    names: tuple[str, ...] = ()


@dataclass(frozen=True, eq=False)
class Kinds:
    """The G kinds of client in a run. ``kinds[g]`` is a ``Kind``.

    Args:
        each: the kinds.
        checked: how each network is computed.
        kind_N: the kind of each client, by id.
        cost_G: computation of each network on one example, relative to the costliest.
        P: length of the server's row.
    """

    each: tuple[Kind, ...]
    checked: tuple[CheckedNetwork, ...]
    kind_N: np.ndarray
    cost_G: np.ndarray
    P: int

    def __len__(self) -> int:
        return len(self.each)

    def __getitem__(self, kind: int) -> Kind:
        return self.each[kind]

    def __iter__(self) -> Iterator[Kind]:
        return iter(self.each)

    @functools.cached_property
    def clients_G(self) -> np.ndarray:
        """Number of clients of each kind."""
        return np.bincount(self.kind_N, minlength=len(self))

    def cut(self, rows: Tensor, kind: int) -> Tensor:
        """Return a copy of a kind's columns of the server's rows [..., P]."""
        return rows.index_select(-1, self[kind].columns_K.to(rows.device))

    def holders(self, ids_C: np.ndarray | None = None, weight_C: np.ndarray | None = None) -> Tensor:
        """Return how many of these clients (None for all) hold each column, or their total weight, float64 [P]."""
        total_G = self.clients_G if ids_C is None else np.bincount(self.kind_N[ids_C], weight_C, len(self))
        total_P = torch.zeros(self.P, dtype=torch.float64, device="cpu")
        for kind, total in zip(self, total_G.tolist(), strict=True):
            total_P.index_add_(0, kind.columns_K, total_P.new_full(kind.columns_K.shape, total))
        return total_P
