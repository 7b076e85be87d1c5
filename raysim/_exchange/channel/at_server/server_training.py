"""The networks and public examples for server-side training, on the CPU or on a worker's GPU."""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor

from raysim._clients.hardware import global_random_generators
from raysim._clients.hardware.out_of_memory_retry import is_out_of_memory
from raysim._clients.neural_network.array_to_tensor import move_tensors
from raysim._clients.public_examples import PublicExamples, public_examples
from raysim._clients.row_layout import Layout
from raysim._clients.user_training.client_modules import ClientModuleFactory
from raysim._clients.worker import ClientWorker
from raysim._core import streams
from raysim._core.gpu_precision_settings import gpu_arithmetic
from raysim._core.interfaces import Dataset
from raysim._core.plugin import ConfigError
from raysim._exchange.channel.at_server.server_side_network import ServerModel

NO_ROOM = "The GPU has no room for the server's training, which takes place on the CPU."


@dataclass
class ServerRoundProgress:
    """The server's work in a round.

    Args:
        seed: the experiment's.
        round: from 0.
        models: networks that it has made; each has its own key.
    """

    seed: int
    round: int
    models: int = 0


class ServerTrainingContext:
    """The server's networks and public examples on one device, as the function in ``Clients.on_gpu`` receives them.

    Args:
        copies: returns what makes copies of the network on that device.
        layout: of its rows.
        dataset: has the public examples.
        progress: of the round.
        count: see ``server_computes``.

    Attributes:
        server_computes: as ``Clients.server_computes``.
    """

    def __init__(
        self,
        copies: Callable[[], ClientModuleFactory],
        layout: Layout,
        dataset: Dataset | None,
        progress: ServerRoundProgress,
        count: Callable[[float], None],
        device: torch.device = torch.device("cpu"),  # noqa: B008 (it is immutable)
    ) -> None:
        self._copies = functools.cache(copies)
        self._layout = layout
        self._dataset = dataset
        self._progress = progress
        self.server_computes = count
        self.device = device

    @property
    def public(self) -> PublicExamples:
        """The examples of ``Simulation.public``, on the CPU, since a round may use few of them."""
        return public_examples(self._dataset)

    def key(self, purpose: str) -> Tensor:
        """A random key of this round for the server."""
        return streams.key(self._progress.seed, self._progress.round, "server", purpose)

    def server_model(self, x_P: Tensor) -> ServerModel:
        """A new network with these parameters on the device, to call and train in simulated time."""
        if x_P.shape != (self._layout.P,):
            raise ConfigError(
                f"Clients.server_model needs one row [{self._layout.P}] of a run, got {list(x_P.shape)}."
            )
        if self._layout.personal:
            raise ConfigError(
                "This rule's server computes with the whole network, but does not have the layers in Simulation.keep. "
                "Leave keep out."
            )
        copies = self._copies()
        copies.network.require_callable_network("A server that computes with the network")
        self._progress.models += 1
        key = self.key(f"model {self._progress.models}")
        return ServerModel(copies, x_P.to(self.device), key, self.server_computes)


def run_server_work_on_gpu(
    worker: ClientWorker, progress: ServerRoundProgress, function: Callable[..., Any], *values: Any
) -> tuple[Any, ServerRoundProgress, list[float]] | None:
    """Call ``function(side, *values)`` with a worker's GPU.

    Returns:
        Its result on the CPU, the progress after it, and the examples for the clock; None if memory ran out.
    """
    counted: list[float] = []
    side = ServerTrainingContext(
        lambda: worker.modules, worker.layout, worker.dataset, progress, counted.append, worker.device
    )
    worker.release()
    autocast = worker.network.autocast
    worker.network.autocast = False  # Execution.precision is for clients
    try:
        with (
            gpu_arithmetic(worker.device, worker.arithmetic),
            global_random_generators.seed_generators_inside(side.key("on the GPU")),
            torch.enable_grad(),
        ):
            return move_tensors(function(side, *values), torch.device("cpu")), progress, counted
    except Exception as error:
        if not is_out_of_memory(error):
            raise
        return None
    finally:
        worker.network.autocast = autocast
