"""Reads one client's own model from a run's checkpoint."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NoReturn, cast

import numpy as np
import torch
from safetensors import safe_open
from torch import Tensor

from raysim._clients.client_kinds import Kinds
from raysim._clients.cohort import Cohort
from raysim._clients.rows.client_kind_store import checkpoint_row_name
from raysim._clients.rows.personal_layers import ROWS, server_model_with_personal_mean
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._exchange.channel.at_server.split_exchange_by_network import slice_to_client_kind
from raysim._exchange.evaluation.global_model_per_client_kind import model_of_kind
from raysim._exchange.rule import Rule, has_custom_predict
from raysim._experiment.storage import checkpoint, file_io


class NeedsExamples(AttributeError):
    """The rule computes a client's model from more than a checkpoint holds."""


class _SingleClientCohort:
    """A cohort of one client, as far as ``Rule.personal_models`` uses one: it is its own ``state``."""

    def __init__(self, client: int, kept: Mapping[str, Tensor]) -> None:
        self.ids_C, self.state, self._kept = np.array([client]), self, kept
        self.device = torch.device("cpu")
        self.reads_rows = False

    def __getattr__(self, name: str) -> NoReturn:
        raise NeedsExamples(name)

    def __len__(self) -> int:
        return 1

    def rows(self, name: str, fill_P: Tensor) -> Tensor:
        """The client's row ``name``, [1, P]; ``fill_P`` if it has none."""
        self.reads_rows = True
        return self._kept.get(name, fill_P).reshape(1, -1)


@contextlib.contextmanager
def open_checkpoint(place: Path | str, round: int) -> Iterator[tuple[Path, checkpoint.Checkpoint]]:
    """Yield the local folder of a round's checkpoint, downloaded if need be, and the checkpoint."""
    with tempfile.TemporaryDirectory(prefix="raysim-") as downloads:
        folder = next(
            checkpoint.checkpoint_folders(file_io.folder(place), Path(downloads), round, rows=False), None
        )
        if folder is None:
            raise ConfigError(f"{place} has no checkpoint of round {round}, which holds the clients' models.")
        yield folder, checkpoint.read(folder)


def read_server_models(place: Path | str, round: int, name: str) -> list[Tensor]:
    """Return the whole models in an entry of the server's state: a row, rows, or a list of rows."""
    with open_checkpoint(place, round) as (_, found):
        server = found.server()
    models = {}
    for entry, value in server.state.rule.items():
        tensors = value if isinstance(value, (list, tuple)) else [value]
        if tensors and all(isinstance(t, Tensor) and t.shape[-1:] == server.x_P.shape for t in tensors):
            models[entry] = [x_P for t in tensors for x_P in t.reshape(-1, len(server.x_P))]
    if name not in models:
        known = f"Choose from {sorted(models)}." if models else "Its only model is result.model()."
        raise ConfigError(f"The server's state has no models named {name!r}. {known}")
    return [server_model_with_personal_mean(server.at(x_P)) for x_P in models[name]]


def read_server_and_client_state(
    place: Path | str, round: int, client: int, kinds: Kinds | None = None
) -> tuple[Server, dict[str, Tensor]]:
    """Return the server after a round as a client's kind sees it, and the client's rows by name."""
    with open_checkpoint(place, round) as (_, found):
        kept = {name: row for file in found.rows() for name, row in _rows(file, client).items()}
        server = found.server()
    if kinds is None:
        return server, kept
    kind = int(kinds.kind_N[client])
    kept = {name.removeprefix(checkpoint_row_name(kind, "")): row for name, row in kept.items()}
    return restrict_server_to_kind(server, kinds, kind), kept


def restrict_server_to_kind(server: Server, kinds: Kinds, kind: int) -> Server:
    """Return the server with only a kind's columns of its models."""
    own = Server.of(*slice_to_client_kind(server.parts(), kinds, kind))
    return own.at(model_of_kind(own.x_P, server, kind))


def read_client_model(
    place: Path | str, round: int, client: int, rule: Rule | None, kinds: Kinds | None = None
) -> Tensor:
    """Return the whole model of a client after a round, [P].

    Args:
        place: the run's folder.
        round: of a checkpoint.
        client: the client's number.
        rule: the run's rule; None if it leaves no models with the clients.
        kinds: the run's kinds of client. The row is then that of the client's network.

    Raises:
        ConfigError: there is no checkpoint of that round, or the client has nothing of its own in it.
        CheckpointError: the checkpoint is damaged.
        NeedsExamples: the model has to be computed again.
    """
    server, kept = read_server_and_client_state(place, round, client, kinds)
    has_own = bool(kept) or kinds is not None
    shared_S = (
        _model_without_local_layers(_SingleClientCohort(client, kept), server, rule, has_own)
        if client >= 0
        else None
    )
    if shared_S is None:
        raise ConfigError(
            f"Client {client} has no model of its own after round {round}: it does not exist, or has not taken part. "
            "Clients are numbered from 0; client='server' gives the global model."
        )
    x_P, layers = server_model_with_personal_mean(server.at(shared_S)), server.state.personal
    if layers is not None and ROWS in kept:
        x_P[layers.columns_K] = kept[ROWS]
    return x_P


def _model_without_local_layers(
    alone: _SingleClientCohort, server: Server, rule: Rule | None, has_rows: bool
) -> Tensor | None:
    """Return a client's model without the layers in ``keep``; None if it has nothing of its own."""
    if has_rows:
        return server.x_P if rule is None else rule.personal_models(cast(Cohort, alone), server).reshape(-1)
    if rule is None or (type(rule).personal_models is Rule.personal_models and not has_custom_predict(rule)):
        return None
    try:
        shared = rule.personal_models(cast(Cohort, alone), server)
    except IndexError:  # the server's tables have no such client
        return None
    return None if alone.reads_rows else shared.reshape(-1)


def _rows(file: Path, client: int) -> dict[str, Tensor]:
    """Return a client's rows in a file by name, without reading those of others."""
    rows = {}
    with safe_open(file, "pt") as stored:
        names, is_client_N = set(stored.keys()), stored.get_tensor("ids") == client
        for name in (name.removeprefix("row.") for name in names if name.startswith("row.")):
            masked = f"holds.{name}" in names  # in format 1 every client holds every row
            holds_N = stored.get_tensor(f"holds.{name}").bool() if masked else torch.ones_like(is_client_N)
            for at in is_client_N[holds_N].nonzero().flatten().tolist():
                rows[name] = stored.get_slice(f"row.{name}")[at : at + 1][0].clone()
    return rows
