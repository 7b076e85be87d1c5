"""The global model as one kind of client uses it: its columns, with its own factors and running statistics."""

from __future__ import annotations

from collections.abc import Mapping

import torch
from torch import Tensor

from raysim._core.server_state import Server

OF_CLIENTS = "of clients"
"""The entry of ``ServerState.kinds`` with the kind of each client."""
_STATISTICS = "statistics "


def statistics_state_key(kind: int) -> str:
    """Return the entry of ``ServerState.kinds`` with a kind's re-estimated running statistics."""
    return f"{_STATISTICS}{kind}"


def drop_statistics_entries(entries: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Return the entries of ``ServerState.kinds`` that are no re-estimated running statistics."""
    return {name: value for name, value in entries.items() if not name.startswith(_STATISTICS)}


def weight_factors_state_key(kind: int) -> str:
    """Return the entry of ``ServerState.kinds`` with a kind's ``Rule.weight_factors``."""
    return f"factors {kind}"


def model_of_kind(x_K: Tensor, server: Server, kind: int) -> Tensor:
    """Return a kind's columns of the global model with that kind's factors and running statistics, if it has any."""
    factor_K = server.state.kinds.get(weight_factors_state_key(kind))
    if factor_K is not None:
        x_K = x_K * factor_K.to(x_K.device)
    own_S = server.state.kinds.get(statistics_state_key(kind))
    return x_K if own_S is None else torch.cat([x_K[: -len(own_S)], own_S.to(x_K.device)])
