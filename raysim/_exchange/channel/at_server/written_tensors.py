"""Buffers and frozen weights that a rule sets in the global model (``Clients.write``).

They join the model's row as those do that local training changes; see ``buffers_and_frozen_weights.py``.
"""

from __future__ import annotations

import torch
from torch import Tensor, nn

from raysim._clients.neural_network.buffers_and_frozen_weights import (
    ExtraStateTensors,
    StateChanged,
    is_float32_representable,
    parameters_and_buffers,
)
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._core.common.name_hints import suggest_replacement
from raysim._core.plugin import ConfigError
from raysim._core.server_state import Server
from raysim._exchange.channel.message_bit_packing import FLOAT
from raysim._exchange.channel.requests_and_replies import Partial

WRITES = "The rule writes buffers or frozen weights of the network."


class WrittenTensors:
    """What a rule has written in one round."""

    def __init__(self) -> None:
        self._values: list[tuple[slice, Tensor]] = []

    def add(
        self, name: str, value: Tensor, module: nn.Module, network: NetworkFunction, columns: dict[str, slice]
    ) -> None:
        """Note a tensor's new value.

        Raises:
            StateChanged: rows do not hold the tensor yet.
            ConfigError: the global model has no such tensor, or the value does not fit it.
        """
        tensors = parameters_and_buffers(module)
        if name not in tensors:
            hint = suggest_replacement(name, tensors, elsewhere=False) or "Use a name of its state_dict."
            raise ConfigError(f"Clients.write: the network has no tensor {name!r}. {hint.strip()}")
        value = torch.as_tensor(value).detach()
        if value.shape != tensors[name].shape:
            raise ConfigError(
                f"Clients.write needs the shape {list(tensors[name].shape)} for {name!r}, got {list(value.shape)}."
            )
        if name in columns:
            self._values.append((columns[name], value.to("cpu", torch.float32, copy=True).flatten()))
            return
        if name in network.names:
            raise ConfigError(
                f"Clients.write cannot set {name!r}, which stays with each client (Simulation.keep)."
            )
        if not is_float32_representable(tensors[name]):
            raise ConfigError(
                f"Clients.write needs {name!r} to begin with finite numbers that float32 can hold."
            )
        raise StateChanged(name, ExtraStateTensors(averaged=(name,), plain=WRITES, written=(name,)))

    def apply(self, server: Server) -> Server:
        """Return the server with these values in its model."""
        if not self._values:
            return server
        x_P = server.x_P.clone()
        for columns, value in self._values:
            x_P[columns] = value
        return server.at(x_P)


def leave_out_unchanged(reply: Partial, written: list[slice]) -> None:
    """Count no bits in a reply for those of the columns that a rule writes which no client has changed."""
    if reply.moved is None:
        return
    moved = reply.parts[reply.moved]
    unsent = sum(each.stop - each.start for each in written if not moved[..., each].any())
    reply.width -= unsent
    if reply.bits_C is not None:
        reply.bits_C = reply.bits_C - FLOAT * unsent
