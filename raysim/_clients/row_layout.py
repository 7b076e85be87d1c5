"""The layout of a row, a model as one flat vector: which columns hold which parameters and running statistics.

A whole model is the network's parameters one after the other, then its running statistics. A row, as rules and
transforms see it, is a whole model without the layers that stay with the clients (``personal_layers.py``).
"""

from __future__ import annotations

from dataclasses import replace
from typing import ClassVar, Protocol

import torch
from torch import Tensor

from raysim._clients.client_state import ClientState
from raysim._clients.neural_network.batch_norm_buffers import without_last
from raysim._clients.neural_network.find_hidden_matrices import expert_weight_names, hidden_matrix_names
from raysim._clients.neural_network.functional_call import NetworkFunction
from raysim._clients.regularisers import Pull, Term
from raysim._clients.training.per_layer_optimizer import ByLayer, bind_layer_shapes
from raysim._core.local_training_settings import Local
from raysim._core.optimizer_interface import Optimizer, Shapes


class Training(Protocol):
    """Trains whole models from a start, and returns them or their change."""

    def __call__(self, start: Tensor, /, *, change: bool) -> Tensor:
        """Train."""
        ...


class Layout:
    """The layout of rows that are whole models. ``PersonalLayers`` is the only other one.

    Args:
        network: the network.
    """

    personal: ClassVar[bool] = False
    """True if some layers stay with the clients."""

    def __init__(self, network: NetworkFunction) -> None:
        self.names: list[str] = network.names
        """Names of the parameters and statistics in a row, in their order."""
        self.shapes: list[torch.Size] = network.shapes
        """Their shapes."""
        self.P = network.P
        """Length of a row."""
        self.statistics = network.statistics
        """Number of running statistics at the end of a row."""
        self._all_statistics = network.statistics
        trained = dict(zip(network.columns, network.shapes, strict=False))
        self.parameters = Shapes(
            trained, hidden_matrix_names(network.module), expert_weight_names(network.module), self.statistics
        )
        """Shapes of the trained parameters of a whole model, by name."""

    @property
    def plain(self) -> bool:
        """True if a row has all parameters and nothing else, so that backends can sum rows as they compute them."""
        return not self.personal and not self.statistics

    @property
    def trained_shapes(self) -> list[torch.Size]:
        """Shapes of the parameters in a row, without running statistics."""
        return without_last(self.shapes, self.statistics)

    @property
    def shared_parameters(self) -> Shapes:
        """Shapes of the trained parameters in a row, by name."""
        shapes = self.parameters.only(self.names[: len(self.trained_shapes)])
        shapes.statistics = self.statistics
        return shapes

    def trained(self, rows: Tensor) -> Tensor:
        """Return rows without their running statistics."""
        return rows[..., : self.P - self.statistics]

    def split(self, rows: Tensor) -> dict[str, Tensor]:
        """Return views [..., *shape] of the parameters in rows [..., P], by name."""
        parts = rows.split([shape.numel() for shape in self.shapes], -1)
        named = zip(self.names, parts, self.shapes, strict=True)
        return {name: part.view((*rows.shape[:-1], *shape)) for name, part, shape in named}

    # ---- between rows and whole models -----------------------------------------------------------------------

    def shared(self, whole: Tensor) -> Tensor:
        """Return the columns of whole models that make a row."""
        return whole

    def whole(self, rows: Tensor, state: ClientState) -> Tensor:
        """Return whole models from a row [P] or rows [C, P], and the layers that these clients keep."""
        return rows

    def store(self, whole_CP: Tensor, state: ClientState) -> Tensor:
        """Save the personal layers of trained models in the clients' state, and return the shared columns."""
        return whole_CP

    def change(self, train: Training, start: Tensor, state: ClientState) -> Tensor:
        """Train from a row or rows, and return the change of the rows."""
        return train(start, change=True)

    def local(self, local: Local) -> Local:
        """Return local training as it acts on whole models: its optimiser knows the layers, and their settings.

        Raises:
            ConfigError: the settings by layer do not fit the network.
        """
        if local.layers:
            return replace(local, optimizer=ByLayer(local, self.parameters))
        return local if local.is_own else bind_layer_shapes(local, self.parameters)

    def spread(
        self, optimizer: Optimizer | None, term: Term | None, pull: Pull | None
    ) -> tuple[Term | None, Pull | None]:
        """Return a rule's term and pull as they act on whole models. A term leaves running statistics alone."""
        return term.without_last(self._all_statistics) if term and self._all_statistics else term, pull
