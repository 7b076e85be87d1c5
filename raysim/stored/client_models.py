"""Reads one client's own model from a run's checkpoint."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import cast

import numpy as np
import torch
from safetensors import safe_open
from torch import Tensor

from raysim.core.plugin import ConfigError
from raysim.engine.cohort import Cohort
from raysim.engine.personal_layers import ROWS, whole_model
from raysim.rule import Rule
from raysim.stored import checkpoint, storage


class _Alone:
    """A cohort of one client, as far as ``Rule.personal_models`` uses one: it is its own ``state``."""

    def __init__(self, client: int, kept: Mapping[str, Tensor]) -> None:
        self.ids_C, self.state, self._kept = np.array([client]), self, kept

    def __len__(self) -> int:
        return 1

    def rows(self, name: str, fill_P: Tensor) -> Tensor:
        """The client's row ``name``, [1, P]; ``fill_P`` if it has none."""
        return self._kept.get(name, fill_P).reshape(1, -1)


def read_client_model(place: Path | str, round: int, client: int, rule: Rule | None) -> Tensor:
    """Return the whole model of a client after a round, [P].

    Args:
        place: the run's folder.
        round: of a checkpoint.
        client: the client's number.
        rule: the run's rule; None if it leaves no models with the clients.

    Raises:
        ConfigError: there is no checkpoint of that round, or the client has nothing of its own in it.
        CheckpointError: the checkpoint is damaged.
    """
    with tempfile.TemporaryDirectory(prefix="raysim-") as downloads:
        folder = next(checkpoint.folders(storage.folder(place), Path(downloads), round), None)
        if folder is None:
            raise ConfigError(f"{place} has no checkpoint of round {round}, which holds the clients' models.")
        found = checkpoint.read(folder)
        server = found.server()
        kept = {name: row for file in found.rows() for name, row in _rows(file, client).items()}
    if not kept:
        raise ConfigError(
            f"Client {client} has no model of its own after round {round}: it does not exist, or has not taken part. "
            "Clients are numbered from 0; client='server' gives the server's model."
        )
    alone = cast(Cohort, _Alone(client, kept))
    shared_S = server.x_P if rule is None else rule.personal_models(alone, server).reshape(-1)
    x_P, layers = whole_model(server.at(shared_S)), server.state.personal
    if layers is not None and ROWS in kept:
        x_P[layers.columns_K] = kept[ROWS]
    return x_P


def _rows(file: Path, client: int) -> dict[str, Tensor]:
    """Return a client's rows in a file by name, without reading those of others."""
    rows = {}
    with safe_open(file, "pt") as stored:
        names, is_client_N = set(stored.keys()), stored.get_tensor("ids") == client
        for name in (name.removeprefix("row.") for name in names if name.startswith("row.")):
            masked = f"holds.{name}" in names  # in the first release every client holds every row
            holds_N = stored.get_tensor(f"holds.{name}").bool() if masked else torch.ones_like(is_client_N)
            for at in is_client_N[holds_N].nonzero().flatten().tolist():
                rows[name] = stored.get_slice(f"row.{name}")[at : at + 1][0].clone()
    return rows
